// Renders Markdown from the tokens of marked's lexer. The elements are built directly, because the
// page's Content-Security-Policy forbids parsing strings as HTML.

import { h } from './dom.js';
import { Lexer } from './marked-18.4.6/marked.esm.js';

// renderMarkdown returns the elements of a page. resolveLink maps the target of a link to a URL, or
// to null if the link should be plain text. Headings have their anchor in data-anchor.
export function renderMarkdown(text, resolveLink) {
  const render = (tokens) => tokens.map((token) => renderToken(token, render, resolveLink));
  return render(Lexer.lex(text));
}

function renderToken(token, render, resolveLink) {
  switch (token.type) {
    case 'text':
    case 'escape':
      return token.tokens ? render(token.tokens) : token.text;
    case 'paragraph':
      return h('p', null, render(token.tokens));
    case 'blockquote':
    case 'strong':
    case 'em':
    case 'del':
      return h(token.type, null, render(token.tokens));
    case 'br':
    case 'hr':
      return h(token.type);
    case 'codespan':
      return h('code', null, token.text);
    case 'code':
      return h('pre', { tabindex: 0 }, token.text);
    case 'heading':
      return renderHeading(token, render);
    case 'list':
      return h(token.ordered ? 'ol' : 'ul', { start: token.ordered && token.start }, render(token.items));
    case 'list_item':
      return h('li', null, render(token.tokens));
    case 'table':
      return renderTable(token, render);
    case 'link': {
      const href = resolveLink(token.href);
      return h(href ? 'a' : 'span', { href }, render(token.tokens));
    }
    case 'html': // Comments are hidden, and all other HTML is shown as text.
      return token.raw.replace(/<!--[^]*?-->/g, '');
    case 'image': // Images are not embedded in the binary.
    case 'space':
    case 'def':
      return null;
    default:
      return token.raw;
  }
}

// renderHeading lowers a heading by one level, because the console has its own h1.
function renderHeading({ depth, tokens }, render) {
  const heading = h(`h${Math.min(depth + 1, 6)}`, null, render(tokens));
  heading.dataset.anchor = heading.textContent.toLowerCase().replace(/[^\p{L}\p{N} _-]/gu, '').replaceAll(' ', '-');
  return heading;
}

function renderTable({ header, rows }, render) {
  const row = (cells, tag) => h('tr', null, cells.map((cell) => h(tag, null, render(cell.tokens))));
  return h('div', { class: 'scrolls', tabindex: 0 },
    h('table', null, h('thead', null, row(header, 'th')), h('tbody', null, rows.map((cells) => row(cells, 'td')))));
}
