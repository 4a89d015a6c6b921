// A worker that receives the server-sent events for all tabs, and reconnects by itself. A browser
// opens only six connections to a server, so a stream for each tab would soon block all requests.

/** A browser does not notice a paused node, and does not retry after an HTTP error. */
const RECONNECT_MS = 4000;

const address = new URL("../events", location.href).href;
const tabs = new BroadcastChannel(address);

function connect() {
  const source = new EventSource(address);
  const reconnect = () => {
    source.close();
    connect();
  };
  let timer = setTimeout(reconnect, RECONNECT_MS);

  source.addEventListener("error", () => tabs.postMessage({ type: "error" }));
  for (const type of ["message", "demo"]) {
    source.addEventListener(type, ({ data }) => {
      clearTimeout(timer);
      timer = setTimeout(reconnect, RECONNECT_MS);
      tabs.postMessage({ type, data });
    });
  }
}

connect();

export {};
