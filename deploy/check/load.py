"""Publishes numbered QoS 1 messages to two persistent sessions: one online, one offline."""

import itertools
import threading
import time

import paho.mqtt.client as mqtt
from lab import eventually
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties


class Device(threading.Thread):
    """An MQTT client that reconnects to the next node whenever its connection ends."""

    def __init__(self, name, nodes):
        super().__init__(name=name, daemon=True)
        self.nodes, self.numbers, self.stopping = nodes, set(), False

    def run(self):
        keep = Properties(PacketTypes.CONNECT)
        keep.SessionExpiryInterval = 3600
        for node in itertools.cycle(self.nodes):
            if self.stopping:
                return
            client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, self.name, protocol=mqtt.MQTTv5)
            client.connect_timeout = 1
            self.prepare(client)
            try:
                client.connect(node.address, keepalive=5, clean_start=False, properties=keep)
                while not self.stopping and client.loop(0.005) == mqtt.MQTT_ERR_SUCCESS:
                    self.step(client)
                client.disconnect()
            except OSError:
                pass
            time.sleep(0.1)

    def step(self, client):
        pass

    def stop(self):
        self.stopping = True
        self.join()


class Publisher(Device):
    sent = due = 0

    def prepare(self, client):
        self.pending = {}
        client.on_publish = self.acknowledged

    def acknowledged(self, client, data, packet, reason, properties):
        number = self.pending.pop(packet)
        if not reason.is_failure:
            self.numbers.add(number)

    def step(self, client):
        if client.is_connected() and len(self.pending) < 16 and time.monotonic() >= self.due:
            self.sent, self.due = self.sent + 1, time.monotonic() + 0.002
            self.pending[client.publish("load", self.sent, qos=1).mid] = self.sent


class Subscriber(Device):
    """Subscribes only once, so that a lost session shows up as missing messages."""

    subscribed = False

    def prepare(self, client):
        client.on_connect = lambda *_: self.subscribed or client.subscribe("load", qos=1)
        client.on_subscribe = lambda *_: setattr(self, "subscribed", True)
        client.on_message = lambda _, __, message: self.numbers.add(int(message.payload))


class Load:
    """Runs the load during a `with` block, then checks that no acknowledged message was lost."""

    def __init__(self, nodes):
        self.nodes = nodes

    def __enter__(self):
        self.here, away = Subscriber("here", self.nodes[1:] + self.nodes[:1]), Subscriber("away", self.nodes[::-1])
        for subscriber in self.here, away:
            subscriber.start()
            eventually(lambda: subscriber.subscribed)
        away.stop()
        self.publisher = Publisher("publisher", self.nodes)
        self.publisher.start()
        self.flows()
        return self

    def flows(self):
        target = len(self.publisher.numbers) + 300
        eventually(lambda: min(len(self.publisher.numbers), len(self.here.numbers)) >= target)

    def __exit__(self, error, *_):
        self.publisher.stop()
        back = Subscriber("away", self.nodes)
        back.subscribed = True
        back.start()

        def nothing_is_missing():
            for subscriber in self.here, back:
                lost = sorted(self.publisher.numbers - subscriber.numbers)
                assert not lost, f"{subscriber.name} is missing {len(lost)} messages: {lost[:10]}"

        try:
            if not error:
                eventually(nothing_is_missing)
                print(f"{len(self.publisher.numbers)} acknowledged, none lost")
        finally:
            back.stop()
            self.here.stop()
