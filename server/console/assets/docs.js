// The view that shows the manual and its runbooks at #/docs/PATH#ANCHOR.

import { sendRequest, toProblem } from './api.js';
import { toText } from './bytes.js';
import { h } from './dom.js';
import { renderMarkdown } from './markdown.js';

const index = 'runbooks/README.md';

// embeddedPage matches the pages in package docs. It also keeps a crafted link from making this view
// fetch a stored value and present it as documentation.
const embeddedPage = /^([a-z]+\/)?[\w-]+\.md$/;

// show renders the page that the URL segments in path name.
export async function show(root, path, { signal }) {
  const [page, anchor] = (path.join('/') || index).split('#');
  const article = h('article', null, h('p', { class: 'quiet' }, 'Loading …'));
  root.replaceChildren(h('div', { class: 'card document' },
    h('div', { class: 'card-head' }, h('a', { href: '#/docs' }, 'All runbooks'), h('code', { class: 'quiet' }, `docs/${page}`)), article));
  try {
    const content = h('article', { tabindex: -1 }, renderMarkdown(await fetchPage(page, signal), (target) => resolveLink(page, target)));
    article.replaceWith(content);
    content.focus({ preventScroll: true });
    if (anchor) content.querySelector(`[data-anchor="${CSS.escape(anchor)}"]`)?.scrollIntoView();
  } catch (error) {
    article.replaceChildren(h('p', { class: 'refusal', role: 'alert' }, `The page could not be loaded: ${error.message}`));
  }
}

async function fetchPage(page, signal) {
  const result = embeddedPage.test(page) ? await sendRequest(`console/docs/${page}`, { signal }) : null;
  if (!result || result.status === 404) throw new Error('this node has no such page.');
  if (result.status !== 200) throw toProblem(result);
  return toText(result.bytes);
}

// resolveLink returns the URL for a link on a page, or null if the node does not have its target.
function resolveLink(page, target) {
  if (/^https:/.test(target)) return target;
  const { pathname, hash } = new URL(target, `${location.origin}/docs/${page}`);
  return embeddedPage.test(pathname.replace(/^\/docs\//, '')) ? `#${pathname}${hash}` : null;
}
