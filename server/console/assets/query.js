// Converts the parameters of the query form to a request body. The body is joined from JSON texts,
// because a JavaScript number would round an ID of 64 bits.

import { Problem } from './api.js';

// maxFields is the number of fields that the index of a table can have.
const maxFields = 8;

// encodeQuery returns the body that requests one page. It throws a Problem for invalid input.
export function encodeQuery(params, limit) {
  return encodeObject({
    ...encodeSelection(params),
    reverse: params.get('order') === 'descending',
    cursor: params.get('cursor') && JSON.stringify(params.get('cursor')),
    limit,
  });
}

// encodeCount is like encodeQuery for a count.
export function encodeCount(params) {
  return encodeObject(encodeSelection(params));
}

function encodeSelection(params) {
  const conditions = (params.get('where') ?? '').split('\n').map((line) => line.trim()).filter(Boolean);
  const texts = Array.from({ length: maxFields }, (_, i) => params.get(`equal${i}`));
  const equal = texts.slice(0, texts.findLastIndex(Boolean) + 1);
  if (!equal.every(Boolean)) throw invalid('A field can have a value only if all earlier fields of the index have one.');

  const bound = (name) => params.get(name) && encodeValue(params.get(name));
  return {
    equal: equal.length > 0 && `[${equal.map(encodeValue)}]`,
    [params.get('from-operator') ?? 'gte']: bound('from'),
    [params.get('to-operator') ?? 'lte']: bound('to'),
    where: conditions.length > 0 && `[${conditions.map(encodeCondition)}]`,
    partial: params.has('partial'),
  };
}

function encodeCondition(line) {
  const [, field, operator, value] = /^(\/[^=<>]*?)\s*(!=|<=|>=|=|<|>|\sprefix\s|\sexists\s)\s*([^=<>\s].*)$/.exec(line) ?? [];
  if (!field) throw invalid(`The condition ${line} must be a field, one of = != < <= > >= prefix exists, and a value, such as /price < 10.`);
  return `[${JSON.stringify(field)},"${operator.trim()}",${encodeValue(value)}]`;
}

// encodeValue returns text if it is JSON, and otherwise quotes it, as the command line does.
function encodeValue(text) {
  try {
    JSON.parse(text);
    return text;
  } catch {
    if (/^["[{]/.test(text)) throw invalid(`The value ${text} starts like JSON, but is not valid JSON.`);
    return JSON.stringify(text);
  }
}

// encodeObject joins members whose values are JSON texts, and omits those that are not set.
function encodeObject(members) {
  return `{${Object.entries(members).filter(([, text]) => text).map(([name, text]) => `${JSON.stringify(name)}:${text}`)}}`;
}

// invalid has the status with which a node would reject the input, so that no retry is offered.
function invalid(message) {
  return new Problem(message, { status: 400 });
}
