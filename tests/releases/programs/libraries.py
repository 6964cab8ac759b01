"""Usage, in the source of 0.2.0: libraries.py FOLDER. Packs its libraries for `DQLITE_ENGINE`."""

import shutil
import sys
from pathlib import Path

sys.path.insert(0, "native")

from native_engine import compile_engine, find_engine
from native_tools import run

folder = Path(sys.argv[1])
engine = find_engine()
compiled = compile_engine(engine)
shutil.copytree(engine.sources[0].folder, folder / "source")
for source in engine.sources:
    shutil.copytree(source.includes[0], folder / "usr/include", dirs_exist_ok=True)
libraries = folder / "usr/lib/pinned"
libraries.mkdir(parents=True)
run("ar", "qcs", libraries / "libdqlite.a", *compiled.dqlite)
run("ar", "qcs", libraries / "libothers.a", *(o for o in compiled.others if o.endswith(".o")))
