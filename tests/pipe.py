"""Bytes that can be read only once."""

from __future__ import annotations

import io


class Pipe(io.BytesIO):
    def seekable(self) -> bool:
        return False
