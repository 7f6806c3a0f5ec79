// Express with its sessions in connect-redis. See TestRedisApps.
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

const client = createClient({ url: `redis://${process.env.REDIS_ADDRESS}` });
client.on("error", (err) => console.error(err.message));
await client.connect();

const app = express();
app.use(session({ store: new RedisStore({ client }), secret: "test", resave: false, saveUninitialized: false }));
app.get("/", (req, res, next) => {
  if (!req.query.save) return res.send(req.session.note ?? "");
  req.session.note = req.query.save;
  req.session.save((err) => (err ? next(err) : res.send(req.session.note)));
});
app.listen(process.env.PORT, "127.0.0.1");
