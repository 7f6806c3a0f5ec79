// Calls to this node's HTTP API. Paths are relative, so that the console also works behind a proxy
// that serves it under a path prefix.

const timeoutMS = 8000;

// Problem is a failed call, with a human-readable message.
export class Problem extends Error {
  constructor(message, { status = 0, doc = null } = {}) {
    super(message);
    this.status = status; // 0 if there was no response
    this.doc = doc;
  }
}

let signedOut = () => {};

// whenSignedOut registers a function to call with the Problem whenever credentials are rejected.
export function whenSignedOut(then) {
  signedOut = then;
}

// call sends a request and waits for the complete response, with a timeout.
export async function call(path, { method = 'GET', headers = {}, body, signal, waitMS = timeoutMS } = {}) {
  const deadline = AbortSignal.timeout(waitMS);
  const either = signal ? AbortSignal.any([signal, deadline]) : deadline;
  try {
    const response = await fetch(path, { method, headers, body, signal: either, credentials: 'same-origin' });
    const answer = { status: response.status, headers: response.headers, bytes: new Uint8Array(await response.arrayBuffer()) };
    if (answer.status === 401) signedOut(problemOf(answer));
    return answer;
  } catch (error) {
    if (signal?.aborted) throw error;
    if (deadline.aborted) throw new Problem(`no answer within ${waitMS / 1000} s`);
    throw new Problem('no connection');
  }
}

// json fetches a JSON document. Any status other than 200 throws a Problem.
export async function json(path, options) {
  const answer = await call(path, { headers: { Accept: 'application/json' }, ...options });
  if (answer.status !== 200) throw problemOf(answer);
  return parse(answer);
}

// parse decodes the JSON body of a response.
export function parse(answer) {
  try {
    return JSON.parse(new TextDecoder().decode(answer.bytes));
  } catch {
    throw new Problem('the response is not JSON', { status: answer.status });
  }
}

// problemOf converts an error response to a Problem, using its RFC 9457 body if it has one.
export function problemOf(answer) {
  let doc = null;
  try {
    doc = parse(answer);
  } catch {
    // The response may come from a proxy and have a different format.
  }
  const text = doc && typeof doc.detail === 'string' ? doc.detail : `the response had status ${answer.status}`;
  return new Problem(text, { status: answer.status, doc });
}
