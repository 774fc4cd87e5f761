# Overlay: single sign-on through an OIDC provider (docs/users.md). The client secret is in the file OIDC_SECRET (./oidc.secret).
#   export DFS_OIDC_ISSUER=https://login.example.org/realms/staff DFS_OIDC_CLIENT_ID=dfs
#   export DFS_OIDC_REDIRECT_URL=https://files.example.org/ DFS_OIDC_USER_GROUPS=staff DFS_OIDC_ADMIN_GROUPS=it
#   DATA_HOST=... docker stack deploy -c docker-compose.yml -c deploy/oidc.yml dfs
# With namenodes.yml, list oidc-namenodes.yml in place of this file.
version: "3.8"

services:
  name:
    environment:
      DFS_OIDC_ISSUER: ${DFS_OIDC_ISSUER:?set it to the provider's URL}
      DFS_OIDC_CLIENT_ID: ${DFS_OIDC_CLIENT_ID:-dfs}
      DFS_OIDC_CLIENT_SECRET_FILE: /run/secrets/oidc
      DFS_OIDC_REDIRECT_URL: ${DFS_OIDC_REDIRECT_URL:?set it to the address of the web page}
      DFS_OIDC_USER_GROUPS: ${DFS_OIDC_USER_GROUPS:?set it to the groups that may log in}
      DFS_OIDC_ADMIN_GROUPS: ${DFS_OIDC_ADMIN_GROUPS:-}
      DFS_OIDC_NAME_CLAIM: ${DFS_OIDC_NAME_CLAIM:-}
      DFS_OIDC_GROUPS_CLAIM: ${DFS_OIDC_GROUPS_CLAIM:-}
      DFS_OIDC_SCOPES: ${DFS_OIDC_SCOPES:-}
    secrets: [oidc]

secrets:
  oidc:
    file: ${OIDC_SECRET:-./oidc.secret}
