// The open question about the losses of a write that the leader has refused.

import { redraw } from "../redraw.js";

/** @type {{losses: api.Finding[], answer(isAccepted: boolean): void} | undefined} */
export let question;

/**
 * Returns whether the user accepts the losses. While another question is open, they are refused.
 * @param {api.Finding[]} losses
 * @returns {Promise<boolean>}
 */
export async function confirmLosses(losses) {
  if (question) return false;
  const isAccepted = await new Promise((answer) => {
    question = { losses, answer };
    redraw();
  });
  question = undefined;
  redraw();
  return isAccepted;
}
