// Runs many MQTT 3.1.1 clients in one process: `node crowd.mjs HOST:PORT FIRST COUNT stay|leave`. Each subscribes to
// one filter. With `stay` they remain connected until the process ends; with `leave` they disconnect and leave a
// persistent session. Prints `ready` once all have subscribed.
import net from "node:net";

const [, , address, first, count, how] = process.argv;
const [host, port] = address.split(/:(?=\d+$)/);
const stays = how === "stay";
/** Maximum number of connection attempts in progress at once. */
const AT_ONCE = 200;
const LIMIT_MS = 60_000;

const text = (value) => Buffer.concat([Buffer.from([value.length >> 8, value.length & 255]), Buffer.from(value)]);
const packet = (type, body) => Buffer.concat([Buffer.from([type, body.length]), body]);

function hello(id) {
  const clean = stays ? 2 : 0;
  const connect = packet(0x10, Buffer.concat([text("MQTT"), Buffer.from([4, clean, 0, 0]), text(id)]));
  const subscribe = packet(0x82, Buffer.concat([Buffer.from([0, 1]), text(`crowd/${id}/#`), Buffer.from([1])]));
  return Buffer.concat([connect, subscribe]);
}

/** Bytes expected from the broker: 4 for CONNACK and 5 for SUBACK. */
const WANTED = 9;

function join(id) {
  return new Promise((resolve, reject) => {
    const socket = net.connect({ host, port: Number(port), noDelay: true });
    let got = Buffer.alloc(0);
    const fail = (why) => reject(new Error(`${id} at ${address}: ${why}`));
    const timer = setTimeout(() => fail(`no answer within ${LIMIT_MS} ms`), LIMIT_MS);
    socket.on("error", fail);
    socket.on("close", () => fail("closed"));
    socket.on("connect", () => socket.write(hello(id)));
    socket.on("data", (data) => {
      if (got.length >= WANTED) return;
      got = Buffer.concat([got, data]);
      if (got.length < WANTED) return;
      clearTimeout(timer);
      if (got[3] !== 0 || got[8] > 2) return fail(`refused: ${got.toString("hex")}`);
      if (!stays) socket.end(Buffer.from([0xe0, 0]));
      resolve();
    });
  });
}

/** Attempts per client, because an overloaded node may close a connection during the handshake. */
const TRIES = 5;
async function joinWithRetries(id) {
  for (let tries = 1; ; tries += 1) {
    try {
      return await join(id);
    } catch (error) {
      if (tries === TRIES) throw error;
    }
  }
}

let next = Number(first);
const end = next + Number(count);
async function worker() {
  while (next < end) {
    const number = next++;
    await joinWithRetries(`device-${String(number).padStart(6, "0")}`);
  }
}
await Promise.all(Array.from({ length: AT_ONCE }, worker));
console.log("ready");
