# The PyInstaller specification that build.py uses. It describes the directory that the executable unpacks.
import re
from importlib.metadata import files

from PyInstaller.utils.hooks import collect_data_files, collect_submodules

from standalone.build import LICENSES, MODULES, ROOT, SOURCES
from standalone.licenses import write_licenses

analysis = Analysis(
    [str(ROOT / "standalone" / "entry.py")],
    pathex=[str(SOURCES)],
    binaries=[(str(file.locate()), "pyeclib.libs") for file in files("pyeclib") if file.name.startswith("libisal")],
    hiddenimports=[name for module in MODULES for name in (module, *collect_submodules(module, on_error="raise"))],
    datas=collect_data_files("dfslib") + collect_data_files("swagger_ui_bundle", excludes=["**/*.map"]),
    excludes=[
        "fsspec",  # only useful as a library
        "fuse", "mfusepy",  # the Linux binding needs no libfuse
        "readline",  # unused, and its library is under the GPL
        "setuptools", "tkinter",
    ],
)
# Of the 400 services that botocore describes, `dfs s3 import` needs one.
analysis.datas = [one for one in analysis.datas if not re.match(r"boto(3|core)/data/(?!s3/)[^/]+/", one[0])]
everything = analysis.scripts + analysis.pure + analysis.binaries + analysis.datas
write_licenses([source for _, source, _ in everything], LICENSES)
program = EXE(PYZ(analysis.pure), analysis.scripts, exclude_binaries=True, name="dfs", strip=True)
COLLECT(program, analysis.binaries, analysis.datas, name="dfs", strip=True)
