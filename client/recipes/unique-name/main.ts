import { Client, ConditionFailedError } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);

for (const user of ["user-1", "user-2"]) {
  try {
    await db.bucket("names", { conflicts: "linearizable" }).put("ada", user, { ifAbsent: true });
    console.log(user, "has the name");
  } catch (error) {
    if (!(error instanceof ConditionFailedError)) throw error;
    console.log(user, "must choose another");
  }
}
