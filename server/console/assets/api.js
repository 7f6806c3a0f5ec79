// Calls to this node's HTTP API. Paths are relative, so that the console also works behind a proxy
// that serves it under a path prefix.

const defaultTimeoutMS = 8000;

// Problem is a failed call, with a human-readable message.
export class Problem extends Error {
  constructor(message, { status = 0, doc = null } = {}) {
    super(message);
    this.status = status; // 0 if there was no response
    this.doc = doc;
  }
}

let signedOutHandler = () => {};

// onSignedOut registers a function to call with the Problem whenever credentials are rejected.
export function onSignedOut(handler) {
  signedOutHandler = handler;
}

// sendRequest sends a request and waits for the complete response, with a timeout.
export async function sendRequest(path, { method = 'GET', headers = {}, body, signal, waitMS = defaultTimeoutMS } = {}) {
  const deadline = AbortSignal.timeout(waitMS);
  const combinedSignal = signal ? AbortSignal.any([signal, deadline]) : deadline;
  try {
    const response = await fetch(path, { method, headers, body, signal: combinedSignal, credentials: 'same-origin' });
    const result = { status: response.status, headers: response.headers, bytes: new Uint8Array(await response.arrayBuffer()) };
    if (result.status === 401) signedOutHandler(toProblem(result));
    return result;
  } catch (error) {
    if (signal?.aborted) throw error;
    if (deadline.aborted) throw new Problem(`no response within ${waitMS / 1000} s`);
    throw new Problem('no connection');
  }
}

// fetchJSON fetches a JSON document. Any status other than 200 throws a Problem.
export async function fetchJSON(path, options) {
  const result = await sendRequest(path, { headers: { Accept: 'application/json' }, ...options });
  if (result.status !== 200) throw toProblem(result);
  return parseJSON(result);
}

// parseJSON decodes the JSON body of a response.
export function parseJSON(result) {
  try {
    return JSON.parse(new TextDecoder().decode(result.bytes));
  } catch {
    throw new Problem('the response is not JSON', { status: result.status });
  }
}

// toProblem converts an error response to a Problem, using its RFC 9457 body if it has one.
export function toProblem(result) {
  let doc = null;
  try {
    doc = parseJSON(result);
  } catch {
    // The response may come from a proxy and have a different format.
  }
  const text = doc && typeof doc.detail === 'string' ? doc.detail : `the response had status ${result.status}`;
  return new Problem(text, { status: result.status, doc });
}
