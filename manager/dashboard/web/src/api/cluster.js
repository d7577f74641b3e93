// A live copy of the objects that the user may see.

import { redraw } from "../redraw.js";
import { follow } from "./calls.js";
import { refreshVerdicts } from "./verdicts.js";

/** @type {api.Kind[]} */
const KINDS = [
  "KIND_CLUSTER",
  "KIND_NODE",
  "KIND_STACK",
  "KIND_SERVICE",
  "KIND_TASK",
  "KIND_USER",
  "KIND_CLUSTER_VOLUME",
  "KIND_VOLUME_OPERATION",
];

/** Numbers the changes, across snapshots. */
let lastChange = 0;

class ClusterState {
  isLoaded = false;
  /**
   * Why the copy is out of date.
   * @type {api.ErrorDetails | undefined}
   */
  error;
  /**
   * Only administrators receive it.
   * @type {api.Cluster | undefined}
   */
  info;
  /** @type {Map<string, api.Node>} */
  nodes = new Map();
  /** @type {Map<string, api.Stack>} */
  stacks = new Map();
  /** @type {Map<string, api.Service>} */
  services = new Map();
  /** @type {Map<string, api.User>} */
  users = new Map();
  /** The numbers of the latest changes, by which dependent calls are repeated. */
  versions = { nodes: 0, volumes: 0 };
  /**
   * By service ID.
   * @type {Map<string, {version: number, byId: Map<string, api.Task>}>}
   */
  #tasks = new Map();

  /** @param {api.Service} service */
  tasksOf(service) {
    return [...(this.#tasks.get(service.id)?.byId.values() ?? [])];
  }

  /**
   * Returns a value that changes with the service, its tasks and the nodes.
   * @param {api.Service} service
   */
  versionOf(service) {
    return `${service.meta.version} ${this.#tasks.get(service.id)?.version} ${this.versions.nodes}`;
  }

  /** Returns the services that `shoal service ls` lists. */
  listedServices() {
    return [...this.services.values()].filter(({ spec }) => !spec.own || spec.own.listed);
  }

  nodeName(id = "") {
    return this.nodes.get(id)?.description?.hostname ?? id.slice(0, 12);
  }

  /** @param {api.Object} object */
  apply({ task, service, stack, node, user, cluster: info }, isRemoved = false) {
    /** @type {<T>(map: Map<string, T>, key: string, value: T) => unknown} */
    const put = (map, key, value) => (isRemoved ? map.delete(key) : map.set(key, value));
    const version = ++lastChange;
    if (task) {
      const byId = this.#tasks.get(task.service)?.byId ?? new Map();
      put(byId, task.id, task);
      if (byId.size > 0) this.#tasks.set(task.service, { version, byId });
      else this.#tasks.delete(task.service);
    } else if (service) {
      put(this.services, service.id, service);
      if (isRemoved) this.#tasks.delete(service.id);
    } else if (node) {
      put(this.nodes, node.id, node);
      this.versions = { nodes: version, volumes: version };
    } else if (stack) put(this.stacks, stack.id, { ...stack, history: undefined });
    else if (user) put(this.users, user.name, user);
    else if (info) this.info = info;
    else this.versions.volumes = version;
  }
}

export let cluster = new ClusterState();

export function forgetCluster() {
  cluster = new ClusterState();
}

/**
 * Keeps `cluster` current, and returns a function that stops doing so. Each attempt starts with a snapshot, because the
 * user's rights may have changed. The previous state is shown until that snapshot is complete.
 */
export function watchCluster() {
  let next = new ClusterState();
  return follow(
    "Watch/Watch",
    () => ({ kinds: KINDS, snapshot: true }),
    ({ resync, snapshot, snapshotEnd, events }) => {
      if (resync) next = new ClusterState();
      for (const object of snapshot?.objects ?? []) next.apply(object);
      for (const { kind, object } of events?.events ?? []) next.apply(object, kind === "EVENT_KIND_REMOVED");
      if (snapshotEnd) [cluster, next.isLoaded] = [next, true];
      if (next.isLoaded) redraw();
      refreshVerdicts();
    },
    (error) => {
      next = new ClusterState();
      cluster.error = error;
      redraw();
    },
  );
}
