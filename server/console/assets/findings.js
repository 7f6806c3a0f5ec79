// The banner above every view. It shows the findings of /v1/health, unchanged and in order.

import { h, icon, redraw, redrawEach } from './dom.js';
import { levelOf } from './model.js';
import { clock, count, duration } from './text.js';

const defaultEndpoint = '127.0.0.1:4700';

// mount returns a function that renders a health document. If `brief` is set, it shows only the
// headline. If `stale` is set, it marks the document as out of date.
export function mount(root) {
  const [headline, more, list, notes] = ['#headline', '#more', '#findings', '#notes'].map((id) => root.querySelector(id));
  return (health, { brief, stale }) => {
    const all = health.findings ?? [];
    const urgent = all.filter((f) => f.severity !== 'note');
    const advice = all.filter((f) => f.severity === 'note');
    const [worst] = urgent;
    const level = stale ? 'unknown' : health.healthy ? 'ok' : levelOf(worst);
    const summary = `${stale ? 'Last known: ' : ''}${health.healthy ? 'All is well.' : worst?.summary ?? 'The cluster is not healthy.'}`;

    document.title = `${summary} · ${health.node} · Starling`;
    root.className = `verdict ${level}${brief ? ' brief' : ''}`;
    redraw(headline, [level, summary], () => h('h1', { class: 'headline' }, icon(level), summary));
    redraw(more, [brief, urgent.length], () => [
      urgent.length > 1 && h('span', null, `and ${count(urgent.length - 1, 'more finding', 'more findings')}`),
      brief && worst && h('a', { href: '#/' }, 'What to do')]);
    list.hidden = brief || !worst;
    drawList(list, urgent, health.at, worst);
    notes.hidden = brief || advice.length === 0;
    notes.querySelector('summary').textContent = `${count(advice.length, 'note', 'notes')}: ${advice.map((f) => f.summary).join(' ')}`;
    drawList(notes.querySelector('ul'), advice, health.at);
  };
}

// drawList updates ages and counts in place, so that a selected command stays selected. It omits
// the summary of `headlined`, which is already shown.
function drawList(list, findings, now, headlined) {
  redrawEach(list, findings, (f) => `${f.name} ${f.subject}`, (f) => [f.severity, f.steps, f === headlined], (f) => item(f, f !== headlined));
  findings.forEach((f, i) => {
    const since = `since ${clock(f.since)}, for ${duration((Date.parse(now) - Date.parse(f.since)) / 1000)}`;
    for (const [part, text] of Object.entries({ summary: f.summary, impact: f.impact, since })) {
      const element = list.children[i].querySelector(`.${part}`);
      if (element) redraw(element, text, () => text);
    }
  });
}

function item(f, titled) {
  return h('li', { class: 'finding' },
    titled && h('h2', null, icon(levelOf(f)), h('span', { class: 'summary' })),
    h('div', { class: 'meaning' },
      h('p', { class: 'when' }, h('span', { class: `tag ${levelOf(f)}` }, f.severity), h('span', { class: 'since' })),
      h('p', { class: 'impact' }),
      f.runbook && h('p', { class: 'runbook' }, 'Runbook: ', h('code', null, f.runbook))),
    f.steps?.length > 0 && h('div', { class: 'remedy' },
      h('p', { class: 'caption' }, 'What to do'),
      h('ol', null, f.steps.map((s) => h('li', null, s.text, s.command && command(addressed(s.command)))))));
}

// addressed points a client command at the node that serves this page.
function addressed(text) {
  return /^starling (?!serve\b)/.test(text) && location.host !== defaultEndpoint ? `${text} --endpoint ${location.host}` : text;
}

// command renders a command that wraps only between words and keeps each flag with its value. By
// default, a browser would break --data-dir at a hyphen.
function command(text) {
  return h('div', { class: 'command' }, h('code', null, text.split(/(?<!--\S+) | (?=--)/).map((word, i) => [i > 0 && ' ', h('span', null, word)])), copyButton(text));
}

function copyButton(text) {
  if (!navigator.clipboard) return null; // unavailable over plain HTTP, except on localhost
  const button = h('button', { type: 'button', class: 'copy-button', 'aria-label': `Copy ${text}` }, 'Copy');
  button.addEventListener('click', async () => {
    try {
      await navigator.clipboard.writeText(text);
      button.textContent = 'Copied';
    } catch {
      button.textContent = 'Not allowed';
    }
    setTimeout(() => { button.textContent = 'Copy'; }, 1500);
  });
  return button;
}
