import { Client, ConditionFailedError } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const accounts = db.bucket("accounts", { conflicts: "linearizable" });
const names = db.bucket("names", { conflicts: "linearizable" });

/** Points the name to the user, unless another account has the name. */
async function claim(user: string, name: string): Promise<boolean> {
  const old = await names.get(name);
  const holder = old && old.text() !== user ? await accounts.get(old.text()) : undefined;
  if (holder) {
    if (holder.text() === name) return false;
    // A new ETag stops the holder if it is still about to take the name.
    await accounts.put(holder.key, holder.text(), { ifMatch: holder.etag });
  }

  await names.put(name, user, { ifMatch: old?.etag, ifAbsent: !old });
  return true;
}

async function setName(user: string, name: string): Promise<string> {
  for (let account; (account = await accounts.get(user)); ) {
    try {
      if (!(await claim(user, name))) return `${user} cannot have ${name}`;
      await accounts.put(user, name, { ifMatch: account.etag });
      return `${user} is now ${name}`;
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) throw error;
    }
  }
  throw new Error(`${user} has no account`);
}

for (const user of ["user-1", "user-2", "user-3"]) await accounts.put(user, "");

console.log(await setName("user-1", "ada"));
console.log(await setName("user-2", "ada"));

await claim("user-2", "grace"); // The server of user-2 crashes after this step.
console.log(await setName("user-3", "grace"));

console.log(await setName("user-1", "lovelace"));
console.log(await setName("user-2", "ada"));
