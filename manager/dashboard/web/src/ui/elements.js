// Stateless building blocks. They are plain functions, so that their arguments are type-checked.

import { cluster } from "../api/cluster.js";
import { capitalize, dateTime, relativeTime } from "../format.js";
import { href } from "../router.js";
import { html } from "./html.js";
import { icon } from "./icons.js";

/** @import { ComponentChildren as Content } from "preact" */
/** @import { Status, Tone } from "../model/status.js" */

/** @param {Status} status */
export const badge = ({ tone, label }) => html`<span class="badge ${tone}">${label}</span>`;

/** @param {string} address @param {Content} text */
export const link = (address, text) => html`<a href=${address}>${text}</a>`;

/** @param {string | undefined} id */
export const nodeLink = (id) => id && link(href("nodes", id), cluster.nodeName(id));

/** @param {string | undefined} id */
export function stackLink(id) {
  const name = cluster.stacks.get(id ?? "")?.spec.name;
  return name && link(href("stacks", name), name);
}

/** @param {string | undefined} text */
export const mono = (text) => text && html`<code>${text}</code>`;

/** @param {string | undefined} wall */
export const age = (wall) => wall && html`<time title=${dateTime(wall)}>${relativeTime(wall)}</time>`;

/** @param {string[] | undefined} items */
export const tags = (items) => (items?.length ? html`<span class="tags">${items.map(mono)}</span>` : undefined);

/** @param {Record<string, string>} map */
export const pairs = (map = {}) =>
  tags(
    Object.entries(map)
      .map(([key, value]) => (value ? `${key}=${value}` : key))
      .sort(),
  );

/**
 * A bar beside a text that states its value.
 * @param {number} share
 * @param {Tone} tone
 * @param {string} text
 */
export const meter = (share, tone, text) => html`
  <span class="meter ${tone}">
    <span class="track"><span style=${{ width: share > 0 ? `clamp(3px, ${share * 100}%, 100%)` : "0" }} /></span>
    <span>${text}</span>
  </span>`;

/** @param {import("../api/verdicts.js").Health} health */
export const replicas = ({ running, desired, tone }) => meter(running / desired, tone, `${running}/${desired}`);

/**
 * @param {string} title
 * @param {{parent?: string, status?: Status, summary?: Content, actions?: Content}} parts
 */
export const pageHeader = (title, { parent, status, summary, actions } = {}) => html`
  <header class="page-header">
    <div>
      ${parent && html`<a class="parent" href=${href(parent)}>${capitalize(parent)}</a>`}
      <div class="row"><h1>${title}</h1>${status && badge(status)}</div>
      ${summary && html`<p class="muted">${summary}</p>`}
    </div>
    ${actions}
  </header>`;

/** @param {string} title @param {Content} content @param {Content} [tools] */
export const card = (title, content, tools) => html`
  <section class="card" aria-label=${title}>
    <header><h2>${title}</h2><div class="row">${tools}</div></header>
    ${content}
  </section>`;

/**
 * Lists the entries that have a value.
 * @param {Record<string, Content>} entries
 */
export function facts(entries) {
  const present = Object.entries(entries).filter(([, value]) => value);
  return html`<dl class="facts">${present.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/**
 * @param {string} base The address of the page.
 * @param {string[]} names
 * @param {string} current
 */
export function tabs(base, names, current) {
  const links = names.map(
    (name) => html`<a href="${base}/${name}" aria-current=${name === current && "page"}>${capitalize(name)}</a>`,
  );
  return html`<nav class="tabs" aria-label="Tabs">${links}</nav>`;
}

/** Shows the `quoted` parts of a message as code. */
export const prose = (text = "") => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? mono(part) : part));

/** @param {Tone} tone @param {string} text */
export const notice = (tone, text) => html`
  <div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>${icon("alert")}<p>${prose(text)}</p></div>`;

/** @param {api.ErrorDetails | undefined} error */
export const errorNotice = (error) =>
  error &&
  notice("bad", [error.message ?? "the call failed", error.hint ?? ""].filter(Boolean).map(capitalize).join("\n"));

/** @param {string} title @param {string} [hint] */
export const emptyState = (title, hint) =>
  html`<div class="placeholder">${icon("empty")}<strong>${title}</strong><p>${prose(hint)}</p></div>`;

export const loading = (text = "Loading…") =>
  html`<div class="placeholder" role="status"><span class="spinner" />${text}</div>`;

/** @param {string} kind @param {string} name */
export const notFound = (kind, name) => html`
  ${pageHeader("Not found")}
  <div class="card">${emptyState(`No ${kind} “${name}”`, "It does not exist, or you have no access to it.")}</div>`;

/**
 * @template T
 * @param {import("../api/queries.js").Query<T>} query
 * @param {(data: T) => Content} render
 */
export const whenLoaded = ({ data, error }, render) => (data ? render(data) : (errorNotice(error) ?? loading()));
