// Users with their rights, and their credentials.

import { fromBase64 } from "../api/base64.js";
import { cluster } from "../api/cluster.js";
import { enumLabel, millis, shortId } from "../format.js";
import { status } from "../model/status.js";
import { href } from "../router.js";
import { ageColumn, statusColumn } from "../ui/columns.js";
import { link, mono, pageHeader, prose, tags } from "../ui/elements.js";
import { table } from "../ui/table.js";

export function Users() {
  const users = [...cluster.users.values()];
  return [
    pageHeader("Users", { summary: prose("Who has access. Change it with `shoal user` and `shoal token`.") }),
    userTable(users),
    credentialTable(users),
  ];
}

/** @param {api.User[]} users */
function userTable(users) {
  /** @param {api.User} user */
  const role = (user) => enumLabel(user.rights?.role ?? "USER_ROLE_ADMIN");
  /** @type {(title: string, list: (rights: api.UserRights) => string[] | undefined) => import("../ui/table.js").Column<api.User>} */
  const grants = (title, list) => ({
    title,
    cell: (user) => (role(user) === "Admin" ? "All" : tags(list(user.rights ?? {}))),
  });
  return table({
    title: "All users",
    rows: users,
    id: (user) => user.name,
    sortBy: "User",
    filter: true,
    empty: ["No users", "Create one with `shoal user create`."],
    columns: [
      { title: "User", value: (user) => user.name },
      statusColumn((user) => status(role(user) === "Admin" ? "busy" : "idle", role(user)), "Role"),
      grants("Stacks", (rights) => rights.stacks),
      grants("Hosts", (rights) => rights.hosts),
      grants("Ports", (rights) =>
        rights.ports?.map(({ first, last }) => (first === last ? `${first}` : `${first}-${last}`)),
      ),
      grants("Shared", (rights) => rights.shared?.map(({ kind, name }) => `${enumLabel(kind).toLowerCase()}:${name}`)),
      { title: "", kind: "buttons", cell: (user) => link(href("audit", user.name), "Activity") },
    ],
  });
}

/** @param {api.User[]} users */
function credentialTable(users) {
  /** @param {api.Credential} credential */
  const id = ({ keyDigest }) =>
    shortId(Array.from(fromBase64(keyDigest), (byte) => byte.toString(16).padStart(2, "0")).join(""));
  return table({
    title: "Credentials",
    rows: users.flatMap(({ name, credentials = [] }) => credentials.map((credential) => ({ ...credential, name }))),
    id,
    sortBy: "User",
    filter: true,
    empty: ["No credentials"],
    columns: [
      { title: "User", value: (row) => row.name },
      statusColumn((row) => (millis(row.expiresAt) > Date.now() ? status("good", "Valid") : status("idle", "Expired"))),
      { title: "Kind", value: (row) => enumLabel(row.kind ?? "CREDENTIAL_KIND_CERTIFICATE") },
      { title: "ID", value: id, cell: (row) => mono(id(row)) },
      { title: "Issued by", minor: true, value: (row) => row.issuedBy },
      ageColumn("Issued", (row) => row.issuedAt),
      ageColumn("Expires", (row) => row.expiresAt),
    ],
  });
}
