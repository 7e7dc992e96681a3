"""The worker and the clients with which `bench processes` measures Temporal.

temporal.py ADDRESS                     runs a worker
temporal.py ADDRESS JOBS CLIENTS EACH   runs EACH workflows for each client, and prints the seconds
"""

import asyncio
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import Worker

QUEUE = "bench"
# The number of activities that a worker runs at a time by default.
THREADS = 100
TIMEOUT = timedelta(minutes=2)


@activity.defn
def job() -> None:
    subprocess.run(["/bin/true"], check=True)


@workflow.defn
class Sequence:
    @workflow.run
    async def run(self, jobs: int) -> None:
        once = RetryPolicy(maximum_attempts=1)
        for _ in range(jobs):
            await workflow.execute_activity(job, start_to_close_timeout=TIMEOUT, retry_policy=once)


async def work(client: Client) -> None:
    with ThreadPoolExecutor(THREADS) as threads:
        worker = Worker(
            client, task_queue=QUEUE, workflows=[Sequence], activities=[job], activity_executor=threads
        )
        await worker.run()


async def run_workflows(client: Client, jobs: int, count: int) -> None:
    """Raises an error if a workflow does not complete."""
    for _ in range(count):
        name = str(uuid.uuid4())
        await client.execute_workflow(
            Sequence.run, jobs, id=name, task_queue=QUEUE, execution_timeout=TIMEOUT
        )


async def measure(client: Client, jobs: int, clients: int, each: int) -> float:
    # The first workflow waits for the worker to start.
    await run_workflows(client, 1, 1)
    begun = time.perf_counter()
    await asyncio.gather(*(run_workflows(client, jobs, each) for _ in range(clients)))
    return time.perf_counter() - begun


async def main(address: str, *load: str) -> None:
    client = await Client.connect(address)
    if load:
        print(await measure(client, *map(int, load)))
    else:
        await work(client)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
