// A renderer for the subset of Markdown that Starling's documentation uses. It builds elements
// directly, because the page's Content-Security-Policy forbids parsing strings as HTML.

import { h } from './dom.js';

// renderMarkdown returns the elements of a page. resolveLink maps the target of a link to a URL, or
// to null if the link should be plain text. Headings have their anchor in data-anchor.
export function renderMarkdown(text, resolveLink) {
  const inline = (source) => renderInline(source, resolveLink);
  const nested = (source) => renderMarkdown(source, resolveLink);
  // The first rule that matches the start of the remaining text consumes one block.
  const rules = [
    [/^( *\n|<!--[^]*?-->|!\[.*\)\n)/, () => null], // Images are not embedded in the binary.
    [/^```.*\n([^]*?)\n```\n/, (m) => renderCode(m[1])],
    [/^( {4}.*\n+)+/, (m) => renderCode(m[0].replace(/^ {4}/gm, '').trimEnd())],
    [/^(#{1,5}) (.*)\n/, (m) => h(`h${m[1].length + 1}`, { 'data-anchor': toAnchor(m[2]) }, inline(m[2]))],
    [/^(\|.*\n){2,}/, (m) => renderTable(m[0], inline)],
    [/^(- .*\n(\n* +.*\n)*\n*)+/, (m) => h('ul', null, renderItems(m[0], nested))],
    [/^(\d+\. .*\n(\n* +.*\n)*\n*)+/, (m) => h('ol', { start: parseInt(m[0], 10) }, renderItems(m[0], nested))],
    [/^[^\n]*\n((?!```|#+ |- |1\. |\||<!--).+\n)*/, (m) => h('p', null, inline(m[0].trim()))],
  ];
  const blocks = [];
  for (let rest = `${text.replaceAll('\r', '')}\n`; rest;) {
    const [pattern, render] = rules.find(([p]) => p.test(rest));
    const match = pattern.exec(rest);
    blocks.push(render(match));
    rest = rest.slice(match[0].length);
  }
  return blocks;
}

function toAnchor(heading) {
  return heading.toLowerCase().replace(/[^\p{L}\p{N} _-]/gu, '').replaceAll(' ', '-');
}

function renderCode(text) {
  return h('pre', { tabindex: 0 }, text);
}

function renderItems(list, nested) {
  return list.split(/^(?=\S)/m).map((item) => {
    const indent = item.indexOf(' ') + 1;
    return h('li', null, nested(item.slice(indent).replace(new RegExp(`^ {1,${indent}}`, 'gm'), '')));
  });
}

function renderTable(text, inline) {
  const [head, , ...body] = text.trim().split('\n').map((line) => line.split(/(?<!\\)\|/).slice(1, -1));
  const row = (cells, tag) => h('tr', null, cells.map((cell) => h(tag, null, inline(cell.trim().replaceAll('\\|', '|')))));
  return h('div', { class: 'scrolls', tabindex: 0 },
    h('table', null, h('thead', null, row(head, 'th')), h('tbody', null, body.map((cells) => row(cells, 'td')))));
}

const spanPattern = /`(?<code>[^`]+)`|\[(?<label>[^\]]+)\]\((?<target>[^)\s]+)\)|\*\*(?<strong>[^]+?)\*\*|(?<![\w-])\*(?<emphasis>[^\s*][^*]*)\*/g;

function renderInline(text, resolveLink) {
  const parts = [];
  let end = 0;
  for (const match of text.matchAll(spanPattern)) {
    const { code, label, target, strong, emphasis } = match.groups;
    const href = target && resolveLink(target);
    const tag = code ? 'code' : strong ? 'strong' : emphasis ? 'em' : href ? 'a' : 'span';
    parts.push(text.slice(end, match.index), h(tag, { href }, code ?? renderInline(label ?? strong ?? emphasis, resolveLink)));
    end = match.index + match[0].length;
  }
  return [...parts, text.slice(end)];
}
