"""The process of a `fork_server.Server`. Arguments: constants, a member's program, its own."""

import gc
import os
import signal
import socket
import sys

#: A member with a secret imports these after its start, in a third of its processor time.
PRELOAD = "import scramp, cryptography.x509, cryptography.hazmat.backends.openssl; gc.freeze()"


def serve(descriptor: int) -> None:
    """Fork for each request, and return only in a member. Its channel then is `descriptor`."""
    requests = socket.socket(fileno=descriptor)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while given := socket.recv_fds(requests, 1, 3)[1]:
        if not os.fork():
            channel, log, reports = given
            os.dup2(channel, requests.detach())
            os.dup2(log, 2)
            os.close(channel)
            os.close(log)
            return fork_member(descriptor, reports)
        for each in given:
            os.close(each)
    os._exit(0)


def fork_member(channel: int, reports: int) -> None:
    """Return in a new process. This one stays, to report that process's id and exit status."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    ready, is_ready = os.pipe()
    if not (pid := os.fork()):
        os.setsid()
        for each in (reports, ready, is_ready):
            os.close(each)
        return

    try:
        os.close(channel)
        os.close(is_ready)
        os.read(ready, 1)  # `Popen`, too, returns only when the child has its own session
        os.write(reports, b"%d\n" % pid)
        os.write(reports, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:
        os._exit(0)


if __name__ == "__main__":
    gc.disable()  # as the member's program does for its imports
    constants, program, sys.argv[1:] = sys.argv[1], sys.argv[2], sys.argv[3:]
    exec(constants, {})  # noqa: S102
    exec(program.replace(" run()", f" {PRELOAD}; serve(int(sys.argv[1])); run()"))  # noqa: S102
