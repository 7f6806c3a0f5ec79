// The Trace view: a waterfall of one request's spans, grouped by node. It sends no requests until a
// button is pressed.

import { sendRequest, parseJSON, toProblem } from './api.js';
import { h, redraw } from './dom.js';

const pollMS = 300;
const testBucket = 'starling-trace';
const ops = ['get', 'head', 'put', 'delete', 'add', 'batch', 'list'];

const randomName = () => crypto.getRandomValues(new Uint32Array(1))[0].toString(36);
const formatMS = (n) => n >= 1000 ? `${(n / 1000).toFixed(2)} s` : `${n.toFixed(n < 10 ? 2 : 0)} ms`;
const spanEnd = (span) => span.start_ms + span.duration_ms;

// mount builds the view in root.
export function mount(root) {
  const op = h('select', { 'aria-label': 'Kind of request to catch' },
    h('option', { value: '' }, 'request'), ops.map((name) => h('option', null, name)));
  const status = h('p', { class: 'lead', role: 'status' }, 'No request has been traced yet.');
  const chart = h('div');
  let key = randomName();
  let current = null;

  function render(text, trace) {
    redraw(status, text, () => text);
    redraw(chart, trace ?? null, () => trace && renderWaterfall(trace));
  }

  // followTrace starts a trace with startTrace, and shows it until it is complete.
  async function followTrace(startTrace) {
    current?.abort();
    const controller = current = new AbortController();
    const name = `console-${randomName()}`;
    let hasStarted = false;
    const starting = startTrace(name).then(() => { hasStarted = true; }, (error) => controller.abort(error));
    try {
      await Promise.race([starting, waitForNextPoll()]); // a slow request is shown while it runs
      for (;; await waitForNextPoll()) {
        const shouldExist = hasStarted;
        const response = await sendRequest(`v1/trace/${name}`, { signal: controller.signal });
        if (response.status === 404 && !shouldExist) continue;
        if (response.status === 404) return render('No request was captured. Clients may be using other nodes; try again, or send a test request.');
        if (response.status !== 200) throw toProblem(response);
        const trace = parseJSON(response);
        if (trace.state === 'waiting') render('Waiting for a request at this node, for up to a minute …');
        else render(summarizeTrace(trace), trace);
        if (trace.state === 'complete') return;
      }
    } catch (error) {
      if (controller === current) render(`Tracing failed: ${error.message}`);
    }
  }

  async function captureNextRequest(name) {
    const response = await sendRequest(`v1/trace/${name}${op.value && `?op=${op.value}`}`, { method: 'PUT' });
    if (response.status !== 204) throw toProblem(response);
  }
  const sendTestGet = (name) => sendRequest(`v1/buckets/${testBucket}/keys/${key}`, { headers: { 'X-Starling-Trace': name } });
  function sendTestPut(name) {
    key = randomName(); // so that each put goes to different owners
    return sendRequest(`v1/buckets/${testBucket}/keys/${key}?ttl=1m`, { method: 'PUT', body: 'test', headers: { 'X-Starling-Trace': name } });
  }

  const button = (text, startTrace, kind) => h('button', { type: 'button', class: kind, onclick: () => followTrace(startTrace) }, text);
  root.append(h('div', { class: 'card' },
    h('div', { class: 'card-head' }, h('h2', null, 'Request trace'),
      h('div', { class: 'trace-controls' },
        h('span', null, button('Catch the next', captureNextRequest, 'primary'), op),
        h('span', null, button('Send a test put', sendTestPut), button('Send a test get', sendTestGet)))),
    h('div', { class: 'card-body' }, status, chart,
      h('p', { class: 'note' }, `Traces never contain keys or values. A test put writes a key to the bucket ${testBucket} that expires after a minute.`))));
}

function waitForNextPoll() {
  return new Promise((resolve) => { setTimeout(resolve, pollMS); });
}

function summarizeTrace({ spans: [request], state }) {
  const { bucket, partition } = request.attributes ?? {};
  const what = `${request.name.toUpperCase()}${bucket ? ` in ${bucket}` : ''}${partition ? `, partition ${partition}` : ''}`;
  if (!request.outcome) return `${what}: no response yet …`;
  return `${what}: responded ${request.outcome} after ${formatMS(request.duration_ms)}.${state === 'running' ? ' Some calls are still running …' : ''}`;
}

function renderWaterfall(trace) {
  const [request] = trace.spans;
  const total = Math.max(...trace.spans.map(spanEnd), 0.001);
  const toPercent = (time) => `${100 * time / total}%`;
  const spans = trace.spans.toSorted((a, b) => a.start_ms - b.start_ms);
  const spanNode = (span) => span.peer ?? span.node;

  function renderSpan(span) {
    const endedAfterResponse = request.outcome && spanEnd(span) > spanEnd(request);
    const kind = !span.outcome ? 'running' : span.failed ? 'failed' : span.peer ? 'call' : 'local';
    const outcome = span.outcome === 'unknown' ? 'no response' : (span.outcome ?? 'running').replace('_', ' ');
    return h('li', null,
      h('span', null, renderSpanLabel(span), ' ',
        outcome !== 'ok' && h('span', { class: `tag ${span.failed ? 'bad' : ''}` }, outcome),
        endedAfterResponse && span.outcome && h('span', { class: 'tag' }, 'after the response')),
      h('span', { class: 'trace-time' }, span.outcome === 'down' ? 'not sent' : formatMS(span.duration_ms)),
      h('span', { class: 'trace-track', title: `From ${formatMS(span.start_ms)} to ${formatMS(spanEnd(span))}` },
        h('i', { class: `trace-${kind}`, vars: { '--from': toPercent(span.start_ms), '--length': toPercent(span.duration_ms) } })));
  }

  return h('div', { class: request.outcome && 'trace-answered', vars: { '--answer': toPercent(spanEnd(request)) } },
    h('div', { class: 'trace-axis', 'aria-hidden': 'true' }, ['0', formatMS(total / 2), formatMS(total)].map((text) => h('span', null, text))),
    [...new Set(spans.map(spanNode))].map((node) => h('div', { class: 'trace-node' },
      h('h3', null, node), h('ul', null, spans.filter((span) => spanNode(span) === node).map(renderSpan)))),
    h('p', { class: 'trace-legend' },
      trace.missing && h('b', null, `The spans of ${trace.missing.join(' and ')} are missing. `),
      trace.omitted && h('b', null, `Steps not recorded: ${trace.omitted}. `),
      'Solid bars are work at the node; outlined bars are calls to it, network included. The dashed line is the response to the client. Trace ',
      h('code', null, trace.trace_id)));
}

function renderSpanLabel({ name, node, peer, attributes: { hint_for: hintTarget, hedge, fallback, r, w } = {} }) {
  const details = [peer && `called by ${node}`, r && `R=${r}`, w && `W=${w}`].filter(Boolean).join(', ');
  return [
    hintTarget ? `hint for ${hintTarget}` : `${hedge ? 'hedged ' : ''}${fallback ? 'fallback ' : ''}${name}`,
    h('span', { class: 'quiet' }, ` ${details}`),
  ];
}
