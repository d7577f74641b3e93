// The template tag of all views. Interpolated values become text or attributes, and are never parsed as markup.

import htm from "htm";
import { h } from "preact";

export const html = htm.bind(h);

/**
 * Returns the value of an event's form control.
 * @param {Event} event
 */
export const valueOf = (event) => /** @type {HTMLInputElement} */ (event.currentTarget).value;
