// A Sparkplug B edge node with one device, and a decoder for its payloads. The edge node answers
// any NCMD with a rebirth, and any DCMD with three DDATA messages.
// Usage: node sparkplug.mjs edge PORT
//        node sparkplug.mjs sequence BASE64...   prints the sequence number of each payload
import client from "sparkplug-client";
import payloads from "sparkplug-payload";

function edge(port) {
  const node = client.newClient({
    serverUrl: `mqtt://127.0.0.1:${port}`,
    username: "",
    password: "",
    groupId: "plant-17",
    edgeNode: "line",
    clientId: "line",
    keepalive: 60,
  });
  let strokes = 0;
  const payload = (name, type, value) => ({ timestamp: Date.now(), metrics: [{ name, type, value }] });
  const birth = () => {
    node.publishNodeBirth(payload("Node Control/Rebirth", "Boolean", false));
    node.publishDeviceBirth("press", payload("strokes", "Int32", strokes));
  };
  node.on("birth", birth);
  node.on("ncmd", birth);
  node.on("dcmd", () => {
    for (let count = 0; count < 3; count++) {
      node.publishDeviceData("press", payload("strokes", "Int32", ++strokes));
    }
  });
  console.log("started");
}

const [command, ...rest] = process.argv.slice(2);
if (command === "edge") {
  edge(rest[0]);
} else {
  for (const encoded of rest) {
    console.log(String(payloads.get("spBv1.0").decodePayload(Buffer.from(encoded, "base64")).seq));
  }
}
