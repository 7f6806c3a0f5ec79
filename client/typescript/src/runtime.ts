/**
 * Returns a module of Node.js, or undefined in a runtime that has none. Importing the module would break bundlers
 * that build for browsers.
 */
export function builtinModule<Module>(name: string): Module | undefined {
  const { process } = globalThis as { process?: { getBuiltinModule?(name: string): Module | undefined } };
  return process?.getBuiltinModule?.(name);
}

const { process } = globalThis as { process?: { versions?: Record<string, unknown>; env?: Record<string, string> } };

export const isServer = !!process?.versions?.node;

/** Returns an environment variable. Deno would ask its user for permission, so there it is always undefined. */
export function environment(name: string): string | undefined {
  return process?.versions?.deno ? undefined : process?.env?.[name];
}
