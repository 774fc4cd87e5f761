# Overlay: oidc.yml for the three namenodes of namenodes.yml, any of which may lead. List it after that file.
version: "3.8"

services:
  name: &oidc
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
  name2: *oidc
  name3: *oidc

secrets:
  oidc:
    file: ${OIDC_SECRET:-./oidc.secret}
