// The banner above every view. It shows the findings of /v1/health in order. Findings of the same
// kind share one entry, so that a warning about every node does not fill the screen.

import { h, icon, redraw, redrawEach } from './dom.js';
import { findingLevel } from './model.js';
import { formatShortTime, formatCount, formatDuration, formatList } from './text.js';

const defaultEndpoint = '127.0.0.1:4700';

// mount returns a function that renders a health document. If `brief` is set, it shows only the
// headline. If `stale` is set, it marks the document as out of date.
export function mount(root) {
  const [headline, more, list, notes] = ['#headline', '#more', '#findings', '#notes'].map((id) => root.querySelector(id));
  return (health, { brief, stale }) => {
    const all = health.findings ?? [];
    const urgent = all.filter((f) => f.severity !== 'note');
    const noteFindings = all.filter((f) => f.severity === 'note');
    const [mostSevere] = urgent;
    const level = stale ? 'unknown' : health.healthy ? 'ok' : findingLevel(mostSevere);
    const summary = `${stale ? 'Last known: ' : ''}${health.healthy ? 'All is well.' : mostSevere?.summary ?? 'The cluster is not healthy.'}`;

    document.title = `${summary} · ${health.node} · Starling`;
    root.className = `verdict ${level}${brief ? ' brief' : ''}`;
    redraw(headline, [level, summary], () => h('h1', { class: 'headline' }, icon(level), summary));
    redraw(more, [brief, urgent.length], () => [
      urgent.length > 1 && h('span', null, `and ${formatCount(urgent.length - 1, 'more finding', 'more findings')}`),
      brief && mostSevere && h('a', { href: '#/' }, 'What to do'),
      !brief && h('a', { href: '#/docs' }, 'Runbooks')]);
    list.hidden = brief || !mostSevere;
    renderFindings(list, urgent, health.at, mostSevere);
    notes.hidden = brief || noteFindings.length === 0;
    notes.querySelector('summary').textContent = `${formatCount(noteFindings.length, 'note', 'notes')}: ${noteFindings.map((f) => f.summary).join(' ')}`;
    renderFindings(notes.querySelector('ul'), noteFindings, health.at);
  };
}

// renderFindings updates ages and counts in place, so that a selected command stays selected. It
// omits the summary of headlineFinding, which is already shown.
function renderFindings(list, all, now, headlineFinding) {
  const groups = new Map();
  for (const f of all) groups.set(`${f.name} ${f.severity}`, [...groups.get(`${f.name} ${f.severity}`) ?? [], f]);
  const findings = [...groups.values()].map(([first, ...others]) => ({ ...first, others, isHeadline: first === headlineFinding }));

  const inputs = (f) => [f.steps, f.isHeadline, f.others.map((other) => [other.subject, other.steps])];
  redrawEach(list, findings, (f) => `${f.name} ${f.severity}`, inputs, (f) => renderFinding(f, !f.isHeadline));
  findings.forEach((f, i) => {
    const since = `since ${formatShortTime(f.since)}, for ${formatDuration((Date.parse(now) - Date.parse(f.since)) / 1000)}`;
    for (const [part, text] of Object.entries({ summary: f.summary, impact: f.impact, since })) {
      const element = list.children[i].querySelector(`.${part}`);
      if (element) redraw(element, text, () => text);
    }
    list.children[i].querySelectorAll('.other').forEach((element, k) => redraw(element, f.others[k].summary, () => f.others[k].summary));
  });
}

function renderFinding(f, showTitle) {
  return h('li', { class: 'finding' },
    showTitle && h('h2', null, icon(findingLevel(f)), h('span', { class: 'summary' })),
    h('div', { class: 'meaning' },
      h('p', { class: 'when' }, h('span', { class: `tag ${findingLevel(f)}` }, f.severity), h('span', { class: 'since' })),
      h('p', { class: 'impact' }),
      f.runbook && h('p', { class: 'runbook' }, h('a', { href: `#/${f.runbook}` }, `Open the ${f.name} runbook`))),
    f.steps?.length > 0 && h('div', { class: 'remedy' },
      h('p', { class: 'caption' }, 'What to do'),
      renderSteps(f)),
    f.others.length > 0 && h('details', { class: 'others' },
      h('summary', null, `The same applies to ${formatList(f.others.map((other) => other.subject), 12)}`),
      f.others.map((other) => [h('p', { class: 'other' }), renderSteps(other)])));
}

function renderSteps(f) {
  return h('ol', null, (f.steps ?? []).map((s) => h('li', null, s.text, s.command && renderCommand(addEndpointFlag(s.command)))));
}

// addEndpointFlag points a client command at the node that serves this page.
function addEndpointFlag(text) {
  return /^starling (?!serve\b)/.test(text) && location.host !== defaultEndpoint ? `${text} --endpoint ${location.host}` : text;
}

// renderCommand renders a command that wraps only between words and keeps each flag with its value.
// By default, a browser would break --data-dir at a hyphen.
function renderCommand(text) {
  return h('div', { class: 'command' }, h('code', null, text.split(/(?<!--\S+) | (?=--)/).map((word, i) => [i > 0 && ' ', h('span', null, word)])), renderCopyButton(text));
}

function renderCopyButton(text) {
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
