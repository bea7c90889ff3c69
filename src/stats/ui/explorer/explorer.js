// Starts Swagger UI with this server's OpenAPI document.
"use strict";

const dark = matchMedia("(prefers-color-scheme: dark)");

// With this class on the root element, Swagger UI uses dark colours.
function followTheme() {
  document.documentElement.classList.toggle("dark-mode", dark.matches);
}

dark.addEventListener("change", followTheme);
followTheme();

// Leave out any password in the page's address, because `fetch` refuses an address that has one.
const root = new URL("../../", location.origin + location.pathname);

// A web server may publish the pages below a path, which the paths in the document lack.
function belowRoot(request) {
  if (!request.loadSpec) {
    const { pathname, search } = new URL(request.url, root);
    request.url = root.href + pathname.slice(1) + search;
  }
  return request;
}

SwaggerUIBundle({
  url: `${root.href}spec/v1/`,
  requestInterceptor: belowRoot,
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
