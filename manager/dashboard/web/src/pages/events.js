// The newest events of the cluster or of one service.

import { h } from "preact";
import { useEffect, useState } from "preact/hooks";
import { DISCONNECTED, follow } from "../api/calls.js";
import { capitalize, dateTime, shortId, wallBefore } from "../format.js";
import { status } from "../model/status.js";
import { redraw } from "../redraw.js";
import { statusColumn } from "../ui/columns.js";
import { errorNotice, pageHeader, pairs } from "../ui/elements.js";
import { table } from "../ui/table.js";

const MAX_EVENTS = 1000;
const HISTORY_SECONDS = 86400;

export function Events() {
  return [pageHeader("Events", { summary: "The newest changes of the last 24 hours." }), h(EventTable, null)];
}

/** @param {{service?: api.Service}} props */
export function EventTable({ service }) {
  const { events, error } = useEvents(service ? [{ key: "service", value: service.id }] : []);
  const list = table({
    title: "Recent events",
    rows: events,
    id: (event) => event,
    filter: true,
    empty: ["No events yet", "New events appear here."],
    columns: [
      { title: "Object", value: (event) => event.attributes?.name ?? shortId(event.id) },
      statusColumn(eventStatus, "Event"),
      { title: "Type", value: (event) => capitalize(event.type ?? "") },
      { title: "Time", value: (event) => dateTime(event.wall) },
      {
        title: "Details",
        kind: "text",
        value: (event) => Object.values(event.attributes ?? {}).join(" "),
        cell: ({ attributes: { name: _name, ...rest } = {} }) => pairs(rest),
      },
    ],
  });
  return [errorNotice(error), list];
}

/**
 * Returns the events, newest first.
 * @param {api.EventFilter[]} filters
 */
function useEvents(filters) {
  const [state] = useState(/** @type {{events: api.ClusterEvent[], error?: api.ErrorDetails}} */ ({ events: [] }));
  useEffect(() => {
    /** @type {api.EventsRequest} */
    const request = { since: wallBefore(HISTORY_SECONDS), filters };
    // The events after the last position are sent again after an interruption.
    let confirmed = state.events;
    return follow(
      "Watch/Events",
      () => request,
      ({ events: { events = [], position } = {} }) => {
        state.events = [...events.toReversed(), ...state.events].slice(0, MAX_EVENTS);
        state.error = undefined;
        if (position) [request.resume, confirmed] = [position, state.events];
        redraw();
      },
      (error) => {
        [state.events, state.error] = [confirmed, error === DISCONNECTED ? undefined : error];
        redraw();
      },
    );
  }, []);
  return state;
}

/** @param {api.ClusterEvent} event */
function eventStatus({ action = "", attributes }) {
  if (attributes?.error || /failed|oom|unhealthy|late/.test(action)) return status("bad", action);
  return status(/^(start|run_complete|backup|issue)$|healthy/.test(action) ? "good" : "idle", action);
}
