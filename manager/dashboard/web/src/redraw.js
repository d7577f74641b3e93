// Shared state lives in plain modules, which call `redraw` after a change. The whole page is then rendered again.

/** The pause between two renders, which leaves time for input while a cluster changes without pause. */
const PAUSE_MS = 50;

let draw = () => {};
let isScheduled = false;
let nextDraw = 0;

/** @param {() => void} callback */
export function onRedraw(callback) {
  draw = callback;
  draw();
}

export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  setTimeout(() => {
    isScheduled = false;
    draw();
    nextDraw = performance.now() + PAUSE_MS;
  }, nextDraw - performance.now());
}
