// The moment whose values a chart shows. A mouse, a finger or the arrow keys choose it.

/** @type {Record<string, number | undefined>} How many samples a key moves the cursor. */
const STEPS = { ArrowLeft: -1, ArrowRight: 1, PageUp: -30, PageDown: 30, Home: -Infinity, End: Infinity };

/** @type {{chart: HTMLElement, atMs: number} | undefined} */
let cursor;

/**
 * The index of the time that is nearest to the cursor, or -1 if the cursor is not in this chart.
 * @param {HTMLElement} chart
 * @param {number[]} times of the samples, oldest first
 */
export function chosenIndex(chart, times) {
  if (cursor?.chart !== chart) return -1;
  const { atMs } = cursor;
  const distances = times.map((time) => Math.abs(time - atMs));
  return distances.indexOf(Math.min(...distances));
}

/**
 * @param {HTMLElement} chart
 * @param {number[]} times of the samples, oldest first
 * @param {number} spanMs the time that the plot covers
 * @param {() => void} redraw
 */
export function followInput(chart, times, spanMs, redraw) {
  const moveTo = (/** @type {number | undefined} */ atMs) => {
    if (atMs !== undefined) cursor = { chart, atMs };
    else if (cursor?.chart === chart) cursor = undefined;
    redraw();
  };
  chart.onpointerdown = chart.onpointermove = (event) => {
    const plot = chart.querySelector("svg")?.getBoundingClientRect();
    if (plot) moveTo((times.at(-1) ?? 0) - (spanMs * (plot.right - event.clientX)) / plot.width);
  };
  // A finger leaves at the end of each tap. Its values stay until the chart loses the focus.
  chart.onpointerleave = (event) => event.pointerType === "mouse" && moveTo(undefined);
  chart.onfocus = () => cursor?.chart !== chart && moveTo(times.at(-1));
  chart.onblur = () => moveTo(undefined);
  chart.onkeydown = (event) => {
    if (event.key === "Escape") return moveTo(undefined);
    const step = STEPS[event.key];
    if (step === undefined) return;
    event.preventDefault();
    const chosen = chosenIndex(chart, times);
    const wanted = chosen < 0 ? Infinity : chosen + step;
    moveTo(times[Math.max(0, Math.min(times.length - 1, wanted))]);
  };
}
