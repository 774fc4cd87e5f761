"""The health model: facts about the cluster, and the state and findings that follow from them."""
