// Shows and edits the documents of map buckets. These functions work on JSON text, because
// JSON.parse would round large numbers.

export const typedMapType = 'application/vnd.starling.map+json';

const tokenPattern = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

// parseTypedMap splits the typed form of a map, as a node writes it, into the text of the document
// and the paths of its sets and counters.
export function parseTypedMap(typedForm) {
  const { sets, counters } = JSON.parse(typedForm);
  return { text: typedForm.slice('{"value":'.length, typedForm.lastIndexOf(',"sets":[')), sets, counters };
}

// indentJSON puts each field and element of valid JSON on its own line.
export function indentJSON(text) {
  const format = (node, indent) => {
    const inner = `${indent}  `;
    const lines = node.fields ? [...node.fields].map(([name, field]) => `${JSON.stringify(name)}: ${format(field, inner)}`) : (node.items ?? []).map((item) => format(item, inner));
    return lines.length === 0 ? node.text : `${node.text[0]}\n${inner}${lines.join(`,\n${inner}`)}\n${indent}${node.text.at(-1)}`;
  };
  return format(parseTree(text), '');
}

// parseTree parses valid JSON. Each node has its text without white space. An object also has
// fields, and an array has items.
function parseTree(text) {
  const tokens = text.match(tokenPattern);
  let next = 0;
  const parseNode = () => {
    const start = next;
    const open = tokens[next++];
    const node = open === '{' ? { fields: new Map() } : open === '[' ? { items: [] } : null;
    if (!node) return { text: open };
    while (tokens[next] !== '}' && tokens[next] !== ']') {
      if (tokens[next] === ',') next++;
      if (node.items) {
        node.items.push(parseNode());
      } else {
        const name = JSON.parse(tokens[next]);
        next += 2;
        node.fields.set(name, parseNode());
      }
    }
    return { ...node, text: tokens.slice(start, ++next).join('') };
  };
  return parseNode();
}
