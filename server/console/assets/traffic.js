// The charts of /v1/history, with a mark where each finding began. They are
// drawn by uPlot, which index.html loads.

import { h, redraw } from './dom.js';
import { findingLabel } from './model.js';
import { compareByName, truncate, formatShortTime, formatCompact } from './text.js';

const spans = [[600, '10 min'], [3600, '1 hour']];
const minSpanSeconds = 120;
const fontFamily = 'system-ui, sans-serif';

// Lines differ in dash pattern as well as colour, for accessibility.
const charts = [
  { title: 'Requests/s', lines: [{ column: 'reads', name: 'reads', colour: '--c0' }, { column: 'writes', name: 'writes', colour: '--c1', dashed: true }] },
  { title: 'Errors/s', lines: [{ column: 'errors', name: 'status 5xx', colour: '--bad' }] },
  { title: 'Latency, ms', lines: [{ column: 'p50_ms', name: 'p50', colour: '--c0' }, { column: 'p99_ms', name: 'p99', colour: '--c1', dashed: true }] },
];

// mount builds the card. It returns a function that renders the Pollers for health, history and
// events.
export function mount(card) {
  let latest = null;
  let span = 3600;
  const scope = h('select', { id: 'traffic-scope', 'aria-label': 'Nodes to include', onchange: () => render(latest) });
  const switches = spans.map(([seconds, name]) => h('button', { type: 'button', value: seconds, onclick: () => { span = seconds; render(latest); } }, name));
  const caption = h('p', { class: 'chart-caption' });
  const chartViews = charts.map((chart) => new Chart(chart, updateCaption));
  card.append(
    h('div', { class: 'card-head' }, h('h2', null, 'Traffic'), caption,
      h('div', { class: 'controls' }, scope, h('div', { class: 'switch', role: 'group', 'aria-label': 'Time span' }, switches))),
    h('div', { class: 'charts' }, chartViews.map((c) => c.element)));

  // updateCaption updates the caption with the time that the legends refer to, and the findings
  // that began near it.
  function updateCaption(seconds, marks = []) {
    const { data, error } = latest.history;
    if (error) caption.textContent = `Could not be loaded: ${error.message}`;
    else caption.textContent = data ? [`at ${formatShortTime(seconds * 1000)}`, ...marks.map((m) => m.text)].join(' · ') : 'Loading …';
  }

  function render(polls) {
    latest = polls;
    const history = polls.history.data;
    const names = Object.keys(history?.nodes ?? {}).map((name) => ({ name })).sort(compareByName);
    const selectedNode = scope.value;
    redraw(scope, names, () => [h('option', { value: '' }, 'All nodes'), names.map(({ name }) => h('option', { value: name, selected: name === selectedNode }, name))]);
    for (const b of switches) b.setAttribute('aria-pressed', String(Number(b.value) === span));
    if (!history) {
      updateCaption();
      return;
    }
    // A value is drawn at the end of its step.
    const times = history.cluster.reads.map((_, i) => toSeconds(history.start) + (i + 1) * history.step_seconds);
    const to = times.at(-1) + 2 * history.step_seconds; // findings are newer than the last full step
    // Shorten the time axis for a new cluster, so that its first minutes fill the chart.
    const first = times[history.cluster.reads.findIndex((v) => v !== null)] ?? to;
    const from = Math.max(to - span, Math.min(first, to - minSpanSeconds));
    const marks = buildMarks(polls.health.data, polls.events.data).filter((m) => m.at >= from && m.at <= to);
    for (const c of chartViews) c.show({ times, traffic: history.nodes?.[scope.value] ?? history.cluster, from, to, marks });
  }
  return render;
}

const toSeconds = (time) => Date.parse(time) / 1000;

// buildMarks returns the start times of current findings, worst first, and unlabelled marks for
// resolved faults.
function buildMarks(health, events) {
  const current = (health.findings ?? []).filter((f) => f.severity !== 'note')
    .map((f) => ({ at: toSeconds(f.since), text: f.summary, label: `${truncate(f.subject, 16)} ${findingLabel(f)}`.trim() }));
  const past = (events?.events ?? []).filter((e) => e.kind === 'fault').map((e) => ({ at: toSeconds(e.at), text: e.text }));
  return [...current, ...past.filter((p) => !current.some((c) => Math.abs(c.at - p.at) < 2))];
}

// Chart is one plot with its legend. The style sheet gives it its size before
// there is any data.
class Chart {
  constructor({ title, lines }, updateCaption) {
    Object.assign(this, { title, lines, updateCaption, plot: null, view: null });
    this.values = lines.map(() => h('b', null, '–'));
    this.stage = h('div', { class: 'plot', role: 'img', 'aria-label': title });
    this.element = h('figure', { class: 'chart' },
      h('figcaption', null, h('h3', null, title), lines.map((line, i) => h('span', { class: 'series' },
        h('span', { class: line.dashed ? 'stroke dashed' : 'stroke', vars: { '--own': `var(${line.colour})` } }), line.name, this.values[i]))),
      this.stage);
    new ResizeObserver(() => this.stage.clientWidth > 0 && this.plot?.setSize(this.size())).observe(this.stage);
    matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => this.plot?.redraw());
  }

  show(view) {
    const isUnchanged = view.traffic === this.view?.traffic && view.from === this.view.from && JSON.stringify(view.marks) === JSON.stringify(this.view.marks);
    this.view = view;
    const data = [view.times, ...this.lines.map((line) => view.traffic[line.column])];
    if (!this.plot) this.plot = new uPlot(this.options(), data, this.stage);
    else if (!isUnchanged) this.plot.setData(data);
    const peaks = this.lines.map((line, i) => `${line.name} up to ${formatCompact(Math.max(...data[i + 1].filter((v, k) => v !== null && view.times[k] >= view.from)))}`);
    const onsets = view.marks.filter((m) => m.label).map((m) => `${m.label} since ${formatShortTime(m.at * 1000)}`);
    this.stage.setAttribute('aria-label', `${this.title}: ${[...peaks, ...onsets].join('; ')}`);
    this.updateLegend(this.plot);
  }

  size() {
    return { width: this.stage.clientWidth, height: this.stage.clientHeight };
  }

  colour(name) {
    return getComputedStyle(this.stage).getPropertyValue(name);
  }

  options() {
    const axis = { font: `11px ${fontFamily}`, stroke: () => this.colour('--quiet'), ticks: { show: false } };
    return {
      ...this.size(),
      padding: [20, 16, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false }, sync: { key: 'traffic' } },
      scales: {
        x: { range: () => [this.view.from, this.view.to] },
        y: { range: (_plot, _min, max) => [0, Math.max(1, max * 1.15)] }, // keep a single error from filling the chart
      },
      axes: [
        { ...axis, size: 24, space: 56, incrs: [60, 120, 300, 600, 900, 1800], grid: { show: false }, values: '{HH}:{mm}' },
        { ...axis, size: 40, space: 24, grid: { width: 1, stroke: () => this.colour('--line') }, values: (_plot, ticks) => ticks.map(formatCompact) },
      ],
      series: [{}, ...this.lines.map((line) => ({
        width: 1.75,
        pxAlign: 0,
        stroke: () => this.colour(line.colour),
        dash: line.dashed ? [5 * devicePixelRatio, 3 * devicePixelRatio] : [],
        points: { show: false, size: 4, fill: () => this.colour(line.colour), filter: (plot, i) => findIsolatedPoints(plot.data[i]) },
      }))],
      hooks: { draw: [(plot) => this.drawMarks(plot)], setCursor: [(plot) => this.updateLegend(plot)] },
    };
  }

  // updateLegend updates the legend with the values under the pointer, or with the latest values.
  updateLegend(plot) {
    const { idx, left } = plot.cursor;
    const step = idx ?? this.view.times.length - 1;
    this.values.forEach((value, i) => { value.textContent = formatCompact(plot.data[i + 1][step]); });
    this.updateCaption(this.view.times[step], this.view.marks.filter((m) => left >= 0 && Math.abs(plot.valToPos(m.at, 'x') - left) < 6));
  }

  drawMarks(plot) {
    const { ctx: ctx, bbox: box } = plot;
    const px = uPlot.pxRatio;
    const labelled = [];
    ctx.save();
    Object.assign(ctx, { font: `600 ${11 * px}px ${fontFamily}`, textAlign: 'left', textBaseline: 'bottom', lineWidth: px, fillStyle: this.colour('--ink') });
    for (const { at, label } of this.view.marks) {
      const x = Math.round(plot.valToPos(at, 'x', true)) + px / 2;
      ctx.strokeStyle = this.colour(label ? '--ink' : '--quiet');
      ctx.setLineDash(label ? [] : [px, 3 * px]);
      ctx.stroke(new Path2D(`M${x} ${box.top - 3 * px}V${box.top + box.height}`));
      if (!label) continue;
      const { width } = ctx.measureText(label);
      const left = Math.max(0, Math.min(x - width / 2, ctx.canvas.width - width));
      const right = left + width + 8 * px;
      if (labelled.some(([l, r]) => left < r && l < right)) continue; // a more severe finding's label is already there
      labelled.push([left, right]);
      ctx.fillText(label, left, box.top - 4 * px);
    }
    ctx.restore();
  }
}

// findIsolatedPoints returns the points that have a gap on both sides, which a line would not show.
function findIsolatedPoints(values) {
  const hasValue = (i) => Number.isFinite(values[i]);
  return [...values.keys()].filter((i) => hasValue(i) && !hasValue(i - 1) && !hasValue(i + 1));
}
