"""Share links: `/cluster/shares` manages them, and `/s/LINK/` serves them."""
