#!/bin/bash
# Runs Glewlwyd on loopback with a new RS256 key, in the working directory, and prints "ready". The file `cookies` then
# has a session of the user ann, who is in the group shop.
#
# Usage: glewlwyd.sh UNPACKED_PACKAGE PORT REDIRECT_URI

set -euo pipefail
package=$1 port=$2 redirect_uri=$3
url=http://127.0.0.1:$port modules=$package/usr/lib/glewlwyd

rm -f database cookies
{ echo 'PRAGMA synchronous = OFF;' && zcat "$package/usr/share/doc/glewlwyd/database/init.sqlite3.sql.gz"; } | sqlite3 database
openssl genrsa -out signing.pem 2048
cat >config <<END
port=$port
bind_address="127.0.0.1"
external_url="$url"
login_url="login.html"
api_prefix="api"
log_mode="console"
log_level="ERROR"
cookie_secure=0
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="$modules/user"
client_module_path="$modules/client"
user_auth_scheme_module_path="$modules/scheme"
plugin_module_path="$modules/plugin"
hash_algorithm="SHA512"
database={ type="sqlite3"; path="database"; }
END

api() {
  curl --silent --fail-with-body --noproxy '*' --cookie cookies --cookie-jar cookies --request "$1" "$url/api/$2" \
    --header 'Content-Type: application/json' --data "$3" "${@:4}" >&2
}

one_line() {
  awk '{ printf "%s\\n", $0 }'
}

configure() {
  # The account of the initial database.
  api POST auth/ '{"username": "admin", "password": "password"}' --retry 30 --retry-delay 1 --retry-connrefused
  api POST mod/plugin/ '{"module": "oidc", "name": "oidc", "display_name": "oidc", "parameters": {
    "iss": "'"$url"'/api/oidc", "jwt-type": "rsa", "jwt-key-size": "256", "jwks-show": true,
    "key": "'"$(one_line <signing.pem)"'", "cert": "'"$(openssl pkey -in signing.pem -pubout | one_line)"'",
    "access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600,
    "auth-type-code-enabled": true, "auth-type-id-token-enabled": true, "auth-type-refresh-enabled": true,
    "pkce-allowed": true, "pkce-required": true, "allowed-scope": ["openid"], "email-claim": "mandatory",
    "claims": [{"name": "groups", "user-property": "name", "type": "string", "mandatory": true}]}}'
  api POST client/ '{"client_id": "capstan", "confidential": false, "enabled": true, "scope": [],
    "authorization_type": ["code"], "redirect_uri": ["'"$redirect_uri"'"]}'
  api POST user/ '{"username": "ann", "name": "shop", "email": "ann@example.com", "password": "password",
    "enabled": true, "scope": ["openid", "g_profile"]}'
  rm cookies
  api POST auth/ '{"username": "ann", "password": "password"}'
  api PUT auth/grant/capstan '{"scope": "openid"}'
  echo ready
}

configure &
exec "$package/usr/bin/glewlwyd" --config-file=config >&2
