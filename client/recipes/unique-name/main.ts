import { Client, ConditionFailedError } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const accounts = db.bucket("accounts", { conflicts: "linearizable" });

async function setName(user: string, name: string): Promise<string> {
  const account = await accounts.get(user);
  if (account?.text() === name) return `${user} is already ${name}`;

  try {
    await accounts.transact([
      { op: "put", bucket: "names", key: name, value: user, ifAbsent: true },
      { op: "put", key: user, value: name, ifMatch: account?.etag, ifAbsent: !account },
      ...(account ? [{ op: "delete", bucket: "names", key: account.text() } as const] : []),
    ]);
  } catch (error) {
    if (error instanceof ConditionFailedError && error.failures[0].index === 0) {
      return `${user} cannot have ${name}`;
    }
    throw error; // Another request may have changed the account since the read.
  }
  return `${user} is now ${name}`;
}

console.log(await setName("user-1", "ada"));
console.log(await setName("user-2", "ada"));
console.log(await setName("user-2", "grace"));
console.log(await setName("user-1", "lovelace"));
console.log(await setName("user-2", "ada"));
