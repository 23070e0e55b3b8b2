"""Job queues: a worker takes a job, runs it and stores its result."""

import asyncio
from collections.abc import Callable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from compat_tests.both import wait_until
from compat_tests.raw_client import DEADLINE_S

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications


def test_celery(url: str, failover: Callable[[], None]) -> None:
    celery = pytest.importorskip("celery")
    testing = pytest.importorskip("celery.contrib.testing.worker")
    app = celery.Celery("test", broker=url, backend=url)
    app.conf.update(worker_hijack_root_logger=False, broker_connection_retry_on_startup=False)
    app.conf.broker_transport_options = {"global_keyprefix": "{app}", "polling_interval": 0.05}
    app.conf.result_backend_transport_options = {"global_keyprefix": "{app}"}

    @app.task(shared=False)
    def add(a: int, b: int) -> int:
        return a + b

    with testing.start_worker(
        app, pool="solo", perform_ping_check=False, shutdown_timeout=DEADLINE_S
    ):
        assert add.delay(2, 3).get(timeout=DEADLINE_S) == 5
        failover()
        chord = celery.chord([add.s(1, 1), add.s(2, 2)], add.s(0, 0).set(immutable=True))
        assert chord.delay().get(timeout=DEADLINE_S) == 0
    app.close()


def test_huey(url: str, failover: Callable[[], None]) -> None:
    huey = pytest.importorskip("huey")
    queue = huey.PriorityRedisHuey("test", url=url, read_timeout=0.05)

    @queue.task(retries=1)
    def add(a: int, b: int) -> int:
        return a + b

    result = add(2, 3)
    failover()
    assert queue.execute(queue.dequeue()) == result.get() == 5
    later = add.schedule((1, 1), delay=3600)
    queue.execute(queue.dequeue())
    assert queue.dequeue() is None
    assert queue.scheduled_count() == 1
    later.revoke()
    assert later.is_revoked()
    assert queue.read_schedule(later.task.eta) == [later.task]


def test_huey_with_acks(url: str, failover: Callable[[], None]) -> None:
    huey = pytest.importorskip("huey")
    queue = huey.RedisHuey("{app}", url=url, acks=True, clean_name=False, read_timeout=0.05)

    @queue.task()
    def add(a: int, b: int) -> int:
        return a + b

    result = add(2, 3)
    task = queue.dequeue()
    failover()
    assert queue.execute(task) == result.get() == 5
    assert queue.ack(task)
    assert queue.dequeue() is None


def test_dramatiq(url: str, failover: Callable[[], None]) -> None:
    dramatiq = pytest.importorskip("dramatiq")
    brokers = pytest.importorskip("dramatiq.brokers.redis")
    backends = pytest.importorskip("dramatiq.results.backends.redis")
    results = pytest.importorskip("dramatiq.results")
    broker = brokers.RedisBroker(url=url, namespace="{app}dramatiq")
    backend = backends.RedisBackend(url=url)
    broker.add_middleware(results.Results(backend=backend))

    @dramatiq.actor(broker=broker, store_results=True)
    def add(a: int, b: int) -> int:
        return a + b

    message = add.send(2, 3)
    failover()
    worker = dramatiq.Worker(broker, worker_timeout=50, worker_threads=1)
    worker.start()
    try:
        assert message.get_result(backend=backend, block=True, timeout=DEADLINE_S * 1000) == 5
        broker.join(add.queue_name, timeout=DEADLINE_S * 1000)
    finally:
        worker.stop()
        broker.close()


async def _saq(url: str) -> Any:
    saq = pytest.importorskip("saq")

    async def add(context: Any, *, a: int, b: int) -> int:
        return a + b

    queue = saq.Queue.from_url(url)
    await queue.connect()
    # A sweep aborts jobs that are dequeued but not yet marked active. The next is due in a minute.
    await queue.sweep()
    worker = saq.Worker(queue, functions=[("add", add)], concurrency=1, dequeue_timeout=0.1)
    running = asyncio.create_task(worker.start())
    try:
        return await queue.apply("add", a=2, b=3, timeout=DEADLINE_S)
    finally:
        await worker.stop()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await queue.disconnect()


def test_saq(url: str) -> None:
    assert asyncio.run(_saq(url)) == 5


def test_apscheduler(client: Any, failover: Callable[[], None]) -> None:
    """A second scheduler finds the job of the first."""
    stores = pytest.importorskip("apscheduler.jobstores.redis")
    schedulers = pytest.importorskip("apscheduler.schedulers.background")
    pool = client.connection_pool.connection_kwargs
    options = {"host": pool["host"], "port": pool["port"]}
    options |= {"jobs_key": "{app}jobs", "run_times_key": "{app}run_times"}
    first, second = (
        schedulers.BackgroundScheduler(jobstores={"default": stores.RedisJobStore(**options)})
        for _ in range(2)
    )
    first.start(paused=True)
    first.add_job("builtins:print", "interval", hours=1, id="hourly")
    first.shutdown()
    failover()
    second.start(paused=True)
    second.reschedule_job("hourly", trigger="interval", hours=2)
    assert [job.id for job in second.get_jobs()] == ["hourly"]
    second.remove_job("hourly")
    second.shutdown()
    assert not client.exists("{app}jobs", "{app}run_times")


async def _arq(url: str) -> Any:
    arq = pytest.importorskip("arq")

    async def add(context: Any, a: int, b: int) -> int:
        return a + b

    pool = await arq.create_pool(arq.connections.RedisSettings.from_dsn(url))
    job = await pool.enqueue_job("add", 2, 3)
    functions = [arq.func(add, name="add")]
    worker = arq.Worker(functions, redis_pool=pool, burst=True, poll_delay=0, handle_signals=False)
    await worker.main()
    try:
        return await job.result(DEADLINE_S)
    finally:
        await worker.close()


def test_arq(url: str) -> None:
    assert asyncio.run(_arq(url)) == 5


def test_rq(client: Any) -> None:
    """RQ keeps the results of a job in a stream."""
    rq = pytest.importorskip("rq")
    queue = rq.Queue(connection=client)
    good, bad = (queue.enqueue("operator.floordiv", 6, divisor) for divisor in (2, 0))
    rq.SimpleWorker([queue], connection=client).work(burst=True)
    assert good.latest_result(timeout=DEADLINE_S).return_value == 3
    assert "ZeroDivisionError" in bad.results()[0].exc_string
    assert bad in queue.failed_job_registry


async def _taskiq(url: str, broker_name: str, is_listening: Callable[[], bool]) -> Any:
    taskiq_redis = pytest.importorskip("taskiq_redis")
    receiver = pytest.importorskip("taskiq.receiver")
    results = taskiq_redis.RedisAsyncResultBackend(url)
    broker = getattr(taskiq_redis, broker_name)(url).with_result_backend(results)

    @broker.task(task_name="add")
    async def add(a: int, b: int) -> int:
        return a + b

    await broker.startup()
    try:
        message = asyncio.ensure_future(anext(broker.listen()))
        await asyncio.to_thread(wait_until, is_listening, DEADLINE_S, "a listening worker")
        task = await add.kiq(2, 3)
        await receiver.Receiver(broker).callback(await message)
        return (await task.wait_result(timeout=DEADLINE_S)).return_value
    finally:
        await broker.shutdown()


def test_taskiq_with_a_list(url: str) -> None:
    assert asyncio.run(_taskiq(url, "ListQueueBroker", lambda: True)) == 5


def test_taskiq_with_pubsub(client: Any, url: str) -> None:
    job = _taskiq(url, "PubSubBroker", lambda: bool(client.pubsub_channels("taskiq")))
    assert asyncio.run(job) == 5


def test_taskiq_with_a_consumer_group(client: Any, url: str) -> None:
    assert asyncio.run(_taskiq(url, "RedisStreamBroker", lambda: True)) == 5
    (group,) = client.xinfo_groups("taskiq")
    assert (group["entries-read"], group["pending"]) == (1, 0)


def test_walrus_consumer_groups(url: str, failover: Callable[[], None]) -> None:
    with pytest.importorskip("walrus").Database.from_url(url) as database:
        group = database.consumer_group("workers", {"{app}events": "0"}, consumer="first")
        group.create(mkstream=True)
        events = group.streams["{app}events"]
        first, second = (events.add({"number": number}) for number in (1, 2))
        assert events.read(count=1) == [(first, {b"number": b"1"})]
        failover()
        assert [one["message_id"] for one in events.pending()] == [first]
        assert events.ack(first) == 1
        assert events.read(block=1000) == [(second, {b"number": b"2"})]


def test_rq_scheduler(client: Any) -> None:
    """It queues jobs when they are due."""
    scheduler = pytest.importorskip("rq_scheduler").Scheduler(connection=client)
    due = scheduler.enqueue_in(timedelta(seconds=-5), "operator.add", 2, 3)
    later = scheduler.enqueue_in(timedelta(hours=1), "operator.add", 1, 1)
    scheduler.register_birth()
    assert scheduler.acquire_lock()
    scheduler.enqueue_jobs()
    scheduler.register_death()
    assert scheduler.get_queue_for_job(due).job_ids == [due.id]
    assert later in scheduler and due not in scheduler


def test_celery_redbeat(client: Any, url: str) -> None:
    redbeat = pytest.importorskip("redbeat")
    with pytest.importorskip("celery").Celery("beat", broker=url) as app:
        app.conf.redbeat_redis_url = url
        entry = redbeat.RedBeatSchedulerEntry("hourly", "report", 3600, app=app)
        entry.last_run_at = app.now() - timedelta(hours=2)
        entry.save()
        scheduler = redbeat.RedBeatScheduler(app)
        redbeat.schedulers.acquire_distributed_beat_lock(SimpleNamespace(scheduler=scheduler))
        scheduler.tick()
        scheduler.tick()
        scheduler.close()
    assert sum(b'"report"' in message for message in client.lrange("celery", 0, -1)) == 1
