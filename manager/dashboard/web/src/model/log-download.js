// Saves all retained lines of a log as a file, in the order of their times.

import { fromBase64 } from "../api/base64.js";
import { stream } from "../api/calls.js";
import { millis } from "../format.js";
import { toast } from "../ui/toasts.js";
import { sourceOf } from "./log-tail.js";

/** The lines are sorted in memory. */
const MAX_CHARACTERS = 64 << 20;

/** @param {string} name @param {api.LogsRequest[]} requests */
export function downloadLog(name, requests) {
  /** @type {[number, string][]} */
  const lines = [];
  let [size, decoder] = [0, new TextDecoder()];
  let open = requests.length;
  /** @param {api.LogsResponse} response */
  const onMessage = ({ lines: batch, notice }) => {
    if (notice?.message) toast("warn", notice.message);
    const source = batch && sourceOf(batch, requests.length > 1);
    for (const { wall, data } of batch?.lines ?? []) {
      const line = `${new Date(millis(wall)).toISOString()} ${source} | ${decoder.decode(fromBase64(data)).replace(/\n?$/, "\n")}`;
      lines.push([millis(wall), line]);
      size += line.length;
    }
    if (size <= MAX_CHARACTERS) return;
    streams.forEach(({ cancel }) => cancel());
    toast("warn", "The log exceeds 64 MiB. Choose a task, search, or use the command line.");
  };
  /** @param {api.ErrorDetails} [error] */
  const onEnd = (error) => {
    if (error) return toast("warn", `The download has failed: ${error.message}`);
    if (--open > 0) return;
    const text = lines
      .sort((a, b) => a[0] - b[0])
      .map((line) => line[1])
      .join("");
    const href = URL.createObjectURL(new Blob([text], { type: "text/plain" }));
    Object.assign(document.createElement("a"), { href, download: `${name}.log` }).click();
    URL.revokeObjectURL(href);
  };
  const streams = requests.map((request) =>
    stream("Logs/Stream", { ...request, includeRemoved: true }, onMessage, onEnd),
  );
}
