"""A host's mount process for tests: it serves volumes with `Mounts`, and takes orders on its standard input."""

from __future__ import annotations

import asyncio
import json
import logging
import math
import select
import signal
import subprocess
import sys
from pathlib import Path

import uvloop

from dfslib.errors import DfsError, VolumeHeld, from_code
from dfslib.mount.process.mounts import Mounts, MountSettings
from dfslib.runtime.checkout import command_of
from tests.deadline import DEADLINE_S


class Host:
    def __init__(self, url, folder):
        folder.mkdir()
        self.folder, self.log = folder, folder.with_suffix(".log")
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [*command_of(__name__), url], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
            )

    def ask(self, order, volume, **settings):
        """Call a method of the volume's `Mount`, and return its result or raise its error."""
        print(json.dumps([order, str(self.folder / volume), settings]), file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], DEADLINE_S)[0], f"no answer to {order}"
        answer = json.loads(self.process.stdout.readline() or "null")
        assert answer is not None, self.log.read_text()
        if "error" in answer:
            raise from_code(*answer["error"])
        return answer["result"]

    def mount(self, volume, *, waits=False, **settings):
        """Return the volume's mount point. With `waits`, keep asking while another host holds it."""
        self.ask("start", volume, waits=waits, **settings)
        return self.folder / volume

    def send(self, number):
        self.process.send_signal(number)

    def close(self):
        self.send(signal.SIGKILL)
        self.process.communicate()
        for line in Path("/proc/self/mountinfo").read_text().splitlines():
            if (place := line.split()[4]).startswith(f"{self.folder}/"):
                subprocess.run(["umount", "-l", place], check=True, timeout=DEADLINE_S)


async def _serve(url):
    started, wanted = {}, set()

    async def start(place, waits, **settings):
        if place not in started:
            Path(place).mkdir()
            started[place] = None
        settings = {"timeout_s": math.inf, "allow_other": True, "volume": Path(place).name} | settings
        while True:
            try:
                started[place] = await mounts.start(
                    MountSettings(url, Path(place), **settings), lambda: wanted.add(place)
                )
                return
            except VolumeHeld:
                if not waits:
                    raise
            await asyncio.sleep(0.5)

    async def obey(order, place, settings):
        if order == "start":
            return await start(place, **settings)
        if order == "is_wanted":
            return place in wanted
        result = getattr(started[place], order)()
        return await result if asyncio.iscoroutine(result) else result

    orders = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(orders), sys.stdin)
    async with Mounts(32 << 20) as mounts:
        async for line in orders:
            try:
                print(json.dumps({"result": await obey(*json.loads(line))}), flush=True)
            except DfsError as error:
                print(json.dumps({"error": [error.code, error.message]}), flush=True)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    uvloop.run(_serve(sys.argv[1]))
