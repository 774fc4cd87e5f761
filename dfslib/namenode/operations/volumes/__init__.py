"""Operations on volumes. sessions/volumes.py runs them, because many involve the sessions of mounts."""
