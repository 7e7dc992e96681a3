// --- Sign-in. A browser gets a session of its own, which ends after some hours, or with the user's token.

const SESSION_ENDED = "The session has ended. Sign in again.";
const SIGN_OUT_MS_MAX = 3_000;

let wanted; // the page that opens after the sign-in

function askToSignIn(message = "", address = shown) {
  wanted = address;
  byId("sign-in-failure").textContent = message;
  if (!byId("sign-in").open) byId("sign-in").showModal();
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
  const body = JSON.stringify({ code });
  const answer = await call("/cluster/v1/auth/sessions", { method: "POST", body, token: "" });
  if (!answer.ok) throw new Error(await messageOf(answer));
  memory.token = (await answer.json()).token;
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
