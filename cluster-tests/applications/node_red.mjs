// Runs Node-RED without its editor, as a gateway with Zigbee2MQTT's topics and an automatic client
// ID. It retains "online", has the retained will "offline", and retains each command for its lamp
// as the lamp's state.
// Usage: node node_red.mjs PORT FOLDER
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import RED from "node-red";

const [port, userDir] = process.argv.slice(2);
const state = "zigbee2mqtt/bridge/state";
const retained = (id, topic) => ({
  id, z: "tab", type: "mqtt out", broker: "site", topic, qos: "1", retain: "true", wires: [],
});
const flows = [
  { id: "tab", type: "tab" },
  {
    id: "site", type: "mqtt-broker", broker: "127.0.0.1", port, clientid: "", autoConnect: true,
    protocolVersion: "4", keepalive: "60", cleansession: true,
    birthTopic: state, birthPayload: "online", birthQos: "1", birthRetain: "true",
    willTopic: state, willPayload: "offline", willQos: "1", willRetain: "true",
  },
  {
    id: "command", z: "tab", type: "mqtt in", broker: "site", topic: "zigbee2mqtt/lamp/set",
    qos: "1", datatype: "utf8", wires: [["lamp"]],
  },
  retained("lamp", "zigbee2mqtt/lamp"),
  {
    id: "status", z: "tab", type: "mqtt in", broker: "site", topic: "homeassistant/status",
    qos: "1", datatype: "utf8", wires: [["describe"]],
  },
  {
    id: "describe", z: "tab", type: "template", field: "payload", syntax: "plain",
    template: "lamp", wires: [["discovery"]],
  },
  retained("discovery", "homeassistant/light/lamp/config"),
];
writeFileSync(join(userDir, "flows.json"), JSON.stringify(flows));

RED.init({
  userDir,
  flowFile: "flows.json",
  httpAdminRoot: false,
  httpNodeRoot: false,
  credentialSecret: false,
  mqttReconnectTime: 500,
  telemetry: { enabled: false },
  externalModules: { palette: { allowInstall: false }, modules: { allowInstall: false } },
});
RED.events.once("flows:started", () => console.log("started"));
await RED.start();
