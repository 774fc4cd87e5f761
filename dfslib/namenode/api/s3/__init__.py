"""The namenode's side of gateways: admits them, and answers the calls that they make for their clients."""
