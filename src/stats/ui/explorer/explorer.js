// Starts Swagger UI with this server's OpenAPI document.
"use strict";

const dark = matchMedia("(prefers-color-scheme: dark)");

// With this class on the root element, Swagger UI uses dark colours.
function followTheme() {
  document.documentElement.classList.toggle("dark-mode", dark.matches);
}

dark.addEventListener("change", followTheme);
followTheme();

SwaggerUIBundle({
  // Leave out any password in the page's address, because `fetch` refuses an address that has one.
  url: new URL("../../spec/v1/", location.origin + location.pathname).href,
  dom_id: "#explorer",
  presets: [SwaggerUIBundle.presets.apis],
  layout: "BaseLayout",
  deepLinking: true,
  // No external validator, and no configuration from the page's address.
  validatorUrl: null,
  queryConfigEnabled: false,
  // The API is read-only.
  supportedSubmitMethods: ["get", "head"],
  displayRequestDuration: true,
  defaultModelsExpandDepth: 0,
});
