import { options, render } from "preact";
import { visible } from "./model/visible";
import { App } from "./app";
import { startRouter } from "./router";
import { start as followEvents } from "./state/live";
import { finishOidc } from "./state/oidc";
import { applyPrefs } from "./state/prefs";
import { followOtherTabs } from "./state/session";
import "./styles/base.css";
import "./styles/controls.css";
import "./styles/layout.css";
import "./styles/blocks.css";
import "./styles/overview.css";
import "./styles/tables.css";
import "./styles/link.css";
import "./styles/forms.css";
import "./styles/admin.css";
import "./styles/trace.css";
import "./styles/narrow.css";

// Make hidden characters visible in every text node that Preact renders.
const nextHook = options.vnode;
options.vnode = (node) => {
  if (node.type === null && typeof node.props === "string") Object.assign(node, { props: visible(node.props) });
  nextHook?.(node);
};

// Make the icon's URL absolute: client-side navigation changes the base of relative URLs.
const icon = document.querySelector<HTMLLinkElement>("link[rel=icon]");
icon?.setAttribute("href", icon.href);
applyPrefs();
startRouter();
followEvents();
followOtherTabs();
void finishOidc();
const root = document.getElementById("app");
if (root) render(<App />, root);
