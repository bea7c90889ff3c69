// Requests to the proxy's API: one at a time, each with a time limit.

const TIME_LIMIT_MS = 4000;

/** A request failed. The message says why. */
export class RequestError extends Error {}

let last = Promise.resolve();

/**
 * Sends a GET and returns `{status, body, next}`: `body` is the parsed JSON, `next` the path of the
 * next page of a list, or null. It waits until the previous request has ended, so that a slow proxy
 * never has more than one request of this page.
 */
function request(path) {
  const response = last.then(() => fetchJson(path));
  last = response.catch(() => {});
  return response;
}

async function fetchJson(path) {
  try {
    // Leave out any password in the page's address, because `fetch` refuses an address that has one.
    const response = await fetch(new URL(path, location.origin + location.pathname), {
      cache: "no-store",
      credentials: "same-origin",
      redirect: "error",
      headers: { Accept: "application/json" },
      signal: AbortSignal.timeout(TIME_LIMIT_MS),
    });
    // A web server in front of the proxy sends its own errors as HTML.
    const isJson = /json/.test(response.headers.get("Content-Type"));
    if (!isJson) {
      throw new Error(`the answer has status ${response.status}, and is not from tcpffee's API`);
    }
    return { status: response.status, body: await response.json(), next: nextOf(response.headers.get("Link")) };
  } catch (error) {
    throw new RequestError(messageOf(error), { cause: error });
  }
}

/** The next page in a `Link` header, as a path relative to this page. */
function nextOf(link) {
  const path = /^<\/([^>]*)>; rel="next"$/.exec(link ?? "");
  return path && path[1];
}

function messageOf({ name, message }) {
  if (name === "TimeoutError") {
    return "it did not answer in time";
  }
  return name === "TypeError" ? "it cannot be reached" : message;
}

/** The body of a response, whose status must be 200. */
export async function get(path) {
  return (await page(path)).body;
}

/** All pages of a list. */
export async function getPages(path) {
  const pages = [];
  for (let next = `${path}?limit=1000`; next !== null;) {
    const response = await page(next);
    pages.push(response.body);
    next = response.next;
  }
  return pages;
}

async function page(path) {
  const response = await request(path);
  if (response.status !== 200) {
    throw new RequestError(response.body.detail ?? `${path} returned status ${response.status}`);
  }
  return response;
}

/** The health. Its status is 503 if the node is unhealthy. */
export async function getHealth() {
  const { status, body } = await request("api/v1/health");
  if (!Array.isArray(body.reasons)) {
    throw new RequestError(body.detail ?? `api/v1/health returned status ${status}`);
  }
  return body;
}
