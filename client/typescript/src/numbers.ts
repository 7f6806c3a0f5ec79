// JSON.parse rounds numbers such as 64-bit IDs. This file restores their digits when an update or a resolver
// writes back what it has read.

import { randomId, toJson } from "./encoding.js";

/** A JSON document in which a number is replaced by its source text if JSON.stringify would write another. */
type Tree = Numeral | string | boolean | null | Tree[] | { [name: string]: Tree };
type Numeral = RawJSON | number;

const MAY_ROUND = /[\d.]{16}|\de-\d{3}/i;

const round = (text: string): string => String(Number(text));
const isNumeral = (tree: Tree): tree is Numeral => typeof tree === "number" || JSON.isRawJSON(tree);
const toNumeral = (text: string, rounded = round(text)): Numeral =>
  rounded === text ? Number(text) : JSON.rawJSON(text);
const textOf = (numeral: Numeral): string => (typeof numeral === "number" ? String(numeral) : numeral.rawJSON);
const isObject = (tree: Tree): tree is Record<string, Tree> =>
  !!tree && typeof tree === "object" && !Array.isArray(tree) && !JSON.isRawJSON(tree);

/**
 * Like `toJson`, but replaces the rounded numbers by the numbers in the originals from which the data was derived.
 * Throws a RangeError if a number could be one of several.
 */
export function toRestoredJson(data: unknown, originals: string[]): string {
  if (!originals.some((text) => MAY_ROUND.test(text))) return toJson(data);

  // An exact number may look like the rounded form of an original, so it passes through as a marked string.
  const mark = randomId();
  const exact: string[] = [];
  const json = toJson(data, (text) => mark + (exact.push(text) - 1));
  return restoreNumbers(json, originals).replace(new RegExp(`"${mark}(\\d+)"`, "g"), (_, i) => exact[i]);
}

function restoreNumbers(json: string, originals: string[]): string {
  const sources = new Map<string, Set<string>>();
  const record = (text: string): Numeral => {
    const rounded = round(text);
    sources.set(rounded, (sources.get(rounded) ?? new Set<string>()).add(MAY_ROUND.test(text) ? text : rounded));
    return toNumeral(text, rounded);
  };
  const documents = originals.filter(isJson).map((text) => parse(text, record));

  const findByValue = (text: string): Numeral => {
    const [source = text, other] = sources.get(text) ?? [];
    if (!other) return toNumeral(source);
    throw new RangeError(
      `cannot tell whether ${text} stands for ${source} or ${other}, which JavaScript rounds to the same number; ` +
        "use patch(), or return the new value as text",
    );
  };

  // `olds` are the values that the originals have at the position of `tree`.
  const restore = (tree: Tree, olds: Tree[]): Tree => {
    if (isObject(tree)) {
      const parents = olds.filter(isObject);
      const fields = (name: string) => parents.filter((old) => Object.hasOwn(old, name)).map((old) => old[name]);
      return Object.fromEntries(Object.keys(tree).map((name) => [name, restore(tree[name], fields(name))]));
    }

    if (Array.isArray(tree)) {
      // An index identifies an element only if the array is unchanged or was appended to.
      const isPrefix = (old: Tree) =>
        Array.isArray(old) && JSON.stringify(mapNumerals(old, Number)) === JSON.stringify(tree.slice(0, old.length));
      const lists = olds.every(isPrefix) ? (olds as Tree[][]) : [];
      return tree.map((item, i) => {
        const same = lists.flatMap((list) => list.slice(i, i + 1));
        return same.length ? restore(item, same) : mapNumerals(item, findByValue);
      });
    }

    if (!isNumeral(tree) || (olds.length === 1 && olds[0] === tree)) return tree;
    const text = textOf(tree);
    const texts = olds.filter(isNumeral).map(textOf);
    const same = new Set(texts.filter((old) => round(old) === text));
    if (same.size === 1) return toNumeral([...same][0]);

    // A large number in a new place was moved there. A fraction such as 0.1 may equal another by chance.
    return Math.abs(Number(text)) > Number.MAX_SAFE_INTEGER ? findByValue(text) : tree;
  };
  return JSON.stringify(restore(parse(json, toNumeral), documents));
}

function isJson(text: string): boolean {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Parses a JSON text, and passes the source text of each number through `convert`. */
function parse(json: string, convert: (text: string) => Numeral): Tree {
  return JSON.parse(json, (_, value, { source }) => (typeof value === "number" ? convert(source!) : value));
}

function mapNumerals(tree: Tree, convert: (text: string) => Numeral): Tree {
  if (Array.isArray(tree)) return tree.map((item) => mapNumerals(item, convert));
  if (!isObject(tree)) return isNumeral(tree) ? convert(textOf(tree)) : tree;
  return Object.fromEntries(Object.keys(tree).map((name) => [name, mapNumerals(tree[name], convert)]));
}
