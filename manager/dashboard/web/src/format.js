// Formats values for display. In the API's JSON, 64-bit integers are strings and zeros are omitted.

export const compareText = new Intl.Collator("en", { numeric: true }).compare;

/**
 * Converts nanoseconds to milliseconds.
 * @param {string | undefined} nanos
 */
export const millis = (nanos) => Number(nanos ?? 0) / 1e6;

/**
 * Returns the wall time of some seconds ago.
 * @param {number} seconds
 */
export const wallBefore = (seconds) => `${Date.now() - seconds * 1000}000000`;

/** @param {string | undefined} id */
export const shortId = (id) => id?.slice(0, 12) ?? "";

/** @param {string} text */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {number} count @param {string} noun */
export const plural = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

/**
 * Rounds to three significant digits.
 * @param {number} value
 */
export const rounded = (value) => String(Number(value.toPrecision(3)));

/** Formats CPU usage as `shoal stats` does: 100% is one CPU. */
export const cpu = (cpus = 0) => `${Number((cpus * 100).toFixed(cpus < 0.1 ? 2 : 0))}%`;

/** @param {string | number} size */
export function bytes(size = 0) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = Math.floor(Math.log2(Math.max(1, Number(size))) / 10);
  return `${rounded(Number(size) / 1024 ** power)} ${units[power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return plural(seconds, "second");
  if (seconds < 3600) return plural(Math.floor(seconds / 60), "minute");
  if (seconds < 2 * 86400) return plural(Math.round(seconds / 3600), "hour");
  return plural(Math.round(seconds / 86400), "day");
}

/** @param {string | undefined} wall */
export function relativeTime(wall) {
  const age = Date.now() - millis(wall);
  if (Math.abs(age) < 5000) return "just now";
  return age > 0 ? `${duration(age)} ago` : `in ${duration(-age)}`;
}

/**
 * Formats a wall time in the local time zone, as in `2026-03-01 09:12:04`.
 * @param {string | undefined} wall
 */
export function dateTime(wall) {
  const offset = new Date(millis(wall)).getTimezoneOffset() * 60_000;
  return new Date(millis(wall) - offset).toISOString().slice(0, 19).replace("T", " ");
}

/**
 * Every task of a large cluster needs a label.
 * @type {Map<string, string>}
 */
const enumLabels = new Map();

/**
 * Turns `UPDATE_STATE_ROLLING_BACK` into `Rolling back`.
 */
export function enumLabel(value = "") {
  const known = enumLabels.get(value);
  if (known) return known;
  const name = value.replace(/^.*?(STATE|CODE|KIND|ROLE|AVAILABILITY|PROTOCOL)_/, "");
  const label = capitalize(name.toLowerCase().replaceAll("_", " "));
  enumLabels.set(value, label);
  return label;
}

/**
 * Returns a `shoal` command line for a POSIX shell.
 * @param {string[]} args
 */
export function commandLine(args) {
  const quoted = args.map((arg) =>
    /^[\w@%+:,./-][\w@%+=:,./-]*$/.test(arg) ? arg : `'${arg.replaceAll("'", "'\\''")}'`,
  );
  return ["shoal", ...quoted].join(" ");
}
