"""The command curl. Each round has a connection of its own."""

import subprocess
from pathlib import Path

from ...http2.clients import URL
from ...http2.progress import content

SIZES = [0, 1, 16_384, 65_537, 400_000]
OPTIONS = "--http3-only --silent --show-error --fail --cacert ca.pem".split()


def transfer(path: str, output: str, upload: int | None = None) -> list[str]:
    if upload is None:
        return [*OPTIONS, "--output", output, URL + path]
    Path(f"{output}.sent").write_bytes(content(upload))
    return [*transfer(path, output), "--data-binary", f"@{output}.sent"]


def run_round() -> None:
    transfers = [transfer(f"/data?{size}", f"data-{size}") for size in SIZES]
    transfers += [transfer("/echo", f"echo-{size}", size) for size in SIZES]
    arguments = [word for words in transfers for word in ["--next", *words]]
    subprocess.run(["curl", "--parallel", "--no-progress-meter", *arguments[1:]], check=True)
    for size in SIZES:
        for file in Path(f"data-{size}"), Path(f"echo-{size}"):
            assert file.read_bytes() == content(size), f"wrong content of {file}"
            file.unlink()


def main() -> None:
    held = subprocess.Popen(["curl", *transfer("/held", "held", 600_000)])
    while subprocess.check_output(["curl", *transfer("/round", "-")]) == b"next":
        run_round()
    assert held.wait() == 0 and Path("held").read_bytes() == content(600_000)


if __name__ == "__main__":
    main()
