/**
 * Temporary Starling nodes for the tests of an application, under `node:test`, Vitest or any other runner.
 * The main module does not import this one, which needs Node.js.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { env } from "node:process";
import { createInterface } from "node:readline";

import { Client } from "./client.js";

/** An empty cluster without declared buckets, which keeps its data in memory. */
export interface TestNode {
  /** The node's address, as "127.0.0.1:port". */
  readonly endpoint: string;
  /** A client for the node. */
  readonly client: Client;
  /** Closes the client, and waits until the node has exited. */
  close(): Promise<void>;
  /** Closes the node at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void>;
}

/**
 * Starts a `starling test-node` process, which exits with this process even if that is killed. The binary is
 * $STARLING_BIN, or else `starling` on the PATH. Rejects if the binary is missing or the node does not start.
 */
export async function startNode(): Promise<TestNode> {
  const binary = env.STARLING_BIN || "starling";

  // The node exits when its standard input closes, and therefore when this process ends.
  const node = spawn(binary, ["test-node"], { stdio: ["pipe", "pipe", "inherit"] });
  const exited = new Promise((resolve) => node.once("exit", resolve));
  await once(node, "spawn").catch((error: Error) => {
    throw new Error(
      `cannot run ${binary}: ${error.message}. Build it with "make build" in Starling's repository, ` +
        "and put bin/starling on the PATH or set STARLING_BIN to its absolute path",
    );
  });

  const { value: endpoint } = await createInterface(node.stdout)[Symbol.asyncIterator]().next();
  if (!endpoint) throw new Error(`${binary} test-node exited before it was ready; see its output`);

  // A node that a test has not closed must not keep this process alive.
  node.stdout.destroy();
  node.unref();

  const client = new Client(endpoint);
  const close = async () => {
    await client.close();
    node.ref();
    node.kill("SIGKILL");
    await exited;
  };
  return { endpoint, client, close, [Symbol.asyncDispose]: close };
}

/**
 * Starts one node for a whole run of tests, and puts its address in the environment variable STARLING_ENDPOINT, which
 * the runner's workers inherit. It returns a function that stops the node. To use it, name "starling-client/testing"
 * as the global setup of Vitest, or export it from the global setup of another runner.
 */
export async function globalSetup(): Promise<() => Promise<void>> {
  const node = await startNode();
  env.STARLING_ENDPOINT = node.endpoint;
  return node.close;
}

export default globalSetup;
