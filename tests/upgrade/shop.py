"""An application as users have one. It runs under an older version of Relet, too, so it uses nothing newer.

`python shop.py FILE` enqueues jobs until its standard input ends, and writes the id of each that was acknowledged.
If the version has flows, it also starts some, and fails unless each of them gets its event.
"""

import os
import select
import sys
import time

import relet
from relet import App, current

app = App()


@app.task
def sell(path: str, seconds: float) -> str:
    fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(fd, f"{current().job_id} {current().epoch}\n".encode())
    os.close(fd)
    time.sleep(seconds)
    return "sold"


if hasattr(relet, "Flow"):

    @app.task
    def deliver(flow: relet.Flow, order: str) -> str:
        return flow.wait_for(f"paid:{order}", str)


if __name__ == "__main__":
    deliveries = []
    while not select.select([sys.stdin], [], [], 0.01)[0]:
        made = [sell.enqueue(sys.argv[1], seconds) for seconds in (0.0, 0.3)]
        os.write(1, "".join(f"{job.id}\n" for job in made).encode())
        if hasattr(relet, "Flow"):
            deliveries.append(deliver.enqueue(str(made[0].id)))
            app.emit(f"paid:{made[0].id}", "by card")
    assert all(delivery.result("60s") == "by card" for delivery in deliveries)
    app.close()
