// Runs oidc-provider on loopback with a new ES256 key, and prints "ready".
//
// Usage: node oidc-provider.mjs ISSUER REDIRECT_URI
//
// An issuer with HTTPS needs cert.pem and key.pem in the working directory. The user ann is in the group shop, and
// eve is not. A browser chooses one on the page, and curl sends the header X-User.

import { generateKeyPairSync } from "node:crypto";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import Provider from "oidc-provider";

const [issuer, redirectUri] = process.argv.slice(2);
const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });

const provider = new Provider(issuer, {
  clients: [
    {
      client_id: "capstan",
      redirect_uris: [redirectUri],
      token_endpoint_auth_method: "none",
      id_token_signed_response_alg: "ES256",
    },
  ],
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  conformIdTokenClaims: false,
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, email: `${sub}@example.com`, email_verified: true, groups: sub === "ann" ? ["shop"] : [] }),
  }),
  // Its own pages would load fonts from the internet.
  features: { devInteractions: { enabled: false } },
  renderError: (context, error) => void (context.body = error),
});
const serveProvider = provider.callback();

/**
 * @param {http.IncomingMessage} request
 * @param {http.ServerResponse} response
 */
async function serve(request, response) {
  const { pathname, searchParams } = new URL(request.url ?? "", issuer);
  // So each sign-in asks for the user again.
  request.headers.cookie = request.headers.cookie?.replaceAll("_session", "_ignored");
  if (!pathname.startsWith("/interaction/")) return serveProvider(request, response);
  const accountId = searchParams.get("user") ?? request.headers["x-user"]?.toString();
  if (!accountId) {
    response.setHeader("Content-Type", "text/html");
    return void response.end('<link rel="icon" href="data:,"><a href="?user=ann">ann</a> <a href="?user=eve">eve</a>');
  }
  const grant = new provider.Grant({ accountId, clientId: "capstan" });
  grant.addOIDCScope("openid email groups");
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

const server = issuer.startsWith("https:")
  ? https.createServer({ cert: readFileSync("cert.pem"), key: readFileSync("key.pem") }, serve)
  : http.createServer(serve);
server.listen(Number(new URL(issuer).port), "127.0.0.1", () => console.log("ready"));
