// --- Sign-in. A browser gets a session of its own, which ends after some hours, or with the user's token.

const SESSION_ENDED = "The session has ended. Sign in again.";
const SIGN_OUT_MS_MAX = 3_000;

let wanted; // the page that opens after the sign-in

function askToSignIn(message = "", address = shown) {
  wanted = address;
  byId("sign-in-failure").textContent = message;
  if (byId("sign-in").open) return;
  byId("sign-in").showModal();
  offerIssuers().catch(() => {});
}

// Posts to a route that needs no token.
async function postAuth(path, body) {
  const answer = await call(`/cluster/v1/auth/${path}`, { method: "POST", body: JSON.stringify(body), token: "" });
  if (!answer.ok) throw new Error(await messageOf(answer));
  return answer.json();
}

async function offerIssuers() {
  const names = await (await call("/cluster/v1/auth/sso", { token: "" })).json();
  const buttons = names.map((name) => {
    const button = document.createElement("button");
    button.dataset.issuer = name;
    return Object.assign(button, { type: "button", className: "main", textContent: `Sign in with ${name}` });
  });
  byId("issuers").replaceChildren(...buttons);
}

// Only this tab keeps the flow. So any server can finish it, and a link with another user's code has no effect.
async function startSso(issuer) {
  try {
    const flow = await postAuth("sso", { issuer, redirect_uri: `${location.origin}/ui/` });
    places.sso = JSON.stringify({ flow, wanted });
    location.assign(flow.url);
  } catch (error) {
    askToSignIn(error.message, wanted);
  }
}

async function finishSso() {
  const [started, callback] = [JSON.parse(places.sso), location.search.slice(1)];
  delete places.sso;
  history.replaceState({ entry }, "", started.wanted);
  shown = location.pathname + location.search;
  try {
    memory.token = (await postAuth("exchange", { flow: started.flow, callback })).token;
    delete places.token;
    visit(location.href);
  } catch (error) {
    askToSignIn(error.message);
  }
}

async function signIn() {
  const token = byId("token").value.trim();
  const answer = await call("/cluster/v1/auth/sessions/codes", { method: "POST", token });
  if (answer.ok) await useCode((await answer.json()).code);
  else if (answer.status === 401) throw new Error(await messageOf(answer));
  // Without a leader, or before version 2, the node creates no session. This tab keeps the token itself.
  else places.token = token;
  byId("token").value = "";
  visit(wanted);
}

// Exchanges a code, which is valid once, for the token of a session.
async function useCode(code) {
  memory.token = (await postAuth("sessions", { code })).token;
  delete places.token;
}

// The session ends at once, also for the other tabs. If no answer comes, it expires later. A token that
// is no session stays valid.
async function signOut() {
  stream.abort();
  const signal = AbortSignal.timeout(SIGN_OUT_MS_MAX);
  await call("/cluster/v1/auth/sessions", { method: "DELETE", signal }).catch(() => {});
  delete memory.token;
  delete places.token;
  location.reload();
}

// A visitor without a session sees an empty page, so the dialog opens again.
document.addEventListener(
  "close",
  ({ target }) => {
    const isLoading = document.documentElement.matches(".busy");
    if (target.id !== "sign-in" || !isFrame(document) || isLoading) return;
    askToSignIn(byId("sign-in-failure").textContent, wanted);
  },
  true,
);

// Another tab signed in.
addEventListener("storage", ({ key, newValue }) => {
  if (key !== "token" || !newValue || !byId("sign-in")?.open) return;
  delete places.token;
  byId("sign-in").close();
  visit(wanted);
});
