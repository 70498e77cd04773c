// Posts each code, and then opens the requested path. Browsers get this file as it is, so all types must be inferred.

const MAX_WAIT_MS = 2000;

// With `keepalive`, a slow host can still set its cookie after this page has closed.
const posts = Array.from(document.forms, (form) =>
  fetch(form.action, { method: "POST", credentials: "include", redirect: "error", keepalive: true }),
);
const timeout = new Promise((resolve) => setTimeout(resolve, MAX_WAIT_MS));

const destination = new URL(document.links[0].href);
destination.hash ||= location.hash;
void Promise.race([Promise.allSettled(posts), timeout]).then(() => location.replace(destination));
