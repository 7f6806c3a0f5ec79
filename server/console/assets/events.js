// The list of /v1/events, newest first.

import { h, redrawEach } from './dom.js';
import { formatShortTime } from './text.js';

const maxEvents = 500;
const kinds = {
  fault: { name: 'Faults', level: 'warn' },
  repair: { name: 'Repairs', level: 'ok' },
  member: { name: 'Members', level: 'info' },
  operator: { name: 'Operators', level: '' },
};

// mount builds the card and returns a function that renders a Poller's data.
export function mount(card) {
  let latest = null;
  const filter = h('select', { id: 'event-kind', 'aria-label': 'Kind of events', onchange: () => render(latest) },
    h('option', { value: '' }, 'All kinds'), Object.entries(kinds).map(([value, { name }]) => h('option', { value }, name)));
  const list = h('ul');
  const message = h('p', { class: 'empty' });
  card.append(h('div', { class: 'card-head' }, h('h2', null, 'Events'), filter),
    h('div', { class: 'event-list', tabindex: 0, role: 'group', 'aria-label': 'Events, newest first' }, message, list));

  function render(poll) {
    latest = poll;
    const events = (poll.data?.events ?? []).slice(0, maxEvents).filter((e) => !filter.value || e.kind === filter.value);
    message.hidden = events.length > 0 && !poll.error;
    message.textContent = poll.error ? `Could not be loaded: ${poll.error.message}` : poll.data ? 'None so far.' : 'Loading …';
    // Events have no ID. Their index from the oldest event is stable enough to use as a key.
    const rows = events.map((e, i) => ({ key: String(events.length - i), when: formatShortTime(e.at), kind: e.kind, text: e.text }));
    redrawEach(list, rows, (r) => r.key, (r) => r, (r) => h('li', null,
      h('span', { class: 'quiet' }, r.when), h('span', { class: `tag ${kinds[r.kind]?.level ?? ''}` }, r.kind), h('p', null, r.text)));
  }
  return render;
}
