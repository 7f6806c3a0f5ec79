// JSON.parse rounds numbers such as 64-bit IDs. This file restores their digits when an update or a resolver
// writes back what it has read.

/** A JSON document in which every string and number is replaced by its source text. */
type Tree = string | boolean | null | Tree[] | { [name: string]: Tree };

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"(\s*:)?|-?\d[\d.e+-]*/gi;
const MAY_ROUND = /[\d.]{16}|\de-\d{3}/i;

const isNumber = (text: string) => !text.startsWith('"');
const round = (text: string) => (isNumber(text) ? String(Number(text)) : text);
const isObject = (tree?: Tree): tree is Record<string, Tree> =>
  !!tree && typeof tree === "object" && !Array.isArray(tree);

/**
 * Replaces the rounded numbers in a JSON text by the numbers in the originals from which it was derived.
 * Throws a RangeError if a number could be one of several.
 */
export function restoreNumbers(json: string, originals: string[]): string {
  if (!originals.some((text) => MAY_ROUND.test(text))) return json;
  const documents = originals.filter(isJson);

  const sources = new Map<string, Set<string>>();
  for (const text of documents.flatMap((document) => document.match(TOKEN) ?? []).filter(isNumber)) {
    const rounded = round(text);
    sources.set(rounded, (sources.get(rounded) ?? new Set<string>()).add(MAY_ROUND.test(text) ? text : rounded));
  }

  const findByValue = (text: string): string => {
    const [source = text, other] = sources.get(text) ?? [];
    if (!other) return source;
    throw new RangeError(
      `cannot tell whether ${text} stands for ${source} or ${other}, which JavaScript rounds to the same number; ` +
        "use patch(), or return the new value as text",
    );
  };

  // `olds` are the values that the originals have at the position of `tree`.
  const restore = (tree: Tree, olds: Tree[]): string => {
    if (isObject(tree)) {
      const parents = olds.filter(isObject);
      const fields = (name: string) => parents.filter((old) => Object.hasOwn(old, name)).map((old) => old[name]);
      return formatObject(tree, (name) => restore(tree[name], fields(name)));
    }

    if (Array.isArray(tree)) {
      // An index identifies an element only if the array is unchanged or was appended to.
      const isPrefix = (old: Tree) => Array.isArray(old) && format(old, round) === format(tree.slice(0, old.length));
      const lists = olds.every(isPrefix) ? (olds as Tree[][]) : [];
      const items = tree.map((item, i) => {
        const same = lists.flatMap((list) => list.slice(i, i + 1));
        return same.length ? restore(item, same) : format(item, findByValue);
      });
      return `[${items.join(",")}]`;
    }

    if (typeof tree !== "string" || !isNumber(tree)) return String(tree);
    const same = new Set(olds.filter((old) => typeof old === "string" && round(old) === tree));
    if (same.size === 1) return String([...same][0]);

    // A large number in a new place was moved there. A fraction such as 0.1 may equal another by chance.
    return Math.abs(Number(tree)) > Number.MAX_SAFE_INTEGER ? findByValue(tree) : tree;
  };
  return restore(parse(json), documents.map(parse));
}

function isJson(text: string): boolean {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

function parse(json: string): Tree {
  const normalize = (text: string) => (isNumber(text) ? text : JSON.stringify(JSON.parse(text)));
  return JSON.parse(json.replace(TOKEN, (text, colon) => (colon ? text : JSON.stringify(normalize(text)))));
}

function format(tree: Tree, convert = (text: string) => text): string {
  if (Array.isArray(tree)) return `[${tree.map((item) => format(item, convert)).join(",")}]`;
  if (isObject(tree)) return formatObject(tree, (name) => format(tree[name], convert));
  return typeof tree === "string" ? convert(tree) : String(tree);
}

function formatObject(object: object, formatField: (name: string) => string): string {
  const fields = Object.keys(object).map((name) => `${JSON.stringify(name)}:${formatField(name)}`);
  return `{${fields.join(",")}}`;
}
