// Starts the dashboard. The views load while the manager sends the cluster's state.

import { connect } from "./api/session.js";

connect();
const { mount } = await import("./app.js");
mount(/** @type {HTMLElement} */ (document.getElementById("app")));
