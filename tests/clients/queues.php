<?php
// Laravel's queue: `queues.php PORT BACKLOG`.
// See tests/standalone/frameworks/queues.rs for the protocol.

require "Illuminate/Events/autoload.php";
require "Illuminate/Queue/autoload.php";
require "Illuminate/Redis/autoload.php";

use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Events\Dispatcher;
use Illuminate\Queue\{Capsule\Manager, Events\Looping, Worker, WorkerOptions};
use Illuminate\Redis\RedisManager;

const WORKERS = 4;
const DAY_S = 86400;

[, $port, $backlog] = $argv;
$manager = new Manager();
$app = $manager->getContainer();
$server = ["host" => "127.0.0.1", "port" => $port, "read_timeout" => DAY_S];
$app["redis"] = $redis = new RedisManager($app, "phpredis", ["default" => $server]);
$manager->addConnection(["driver" => "redis", "queue" => "emails", "retry_after" => DAY_S]);

class Job {
    function fire($job, $number) {
        global $redis;
        $credit = $redis->decr("credit");
        echo "$number $credit\n";
        if ($credit < 0) usleep(100_000);
        $job->delete();
    }
}

class ErrorPrinter implements ExceptionHandler {
    function report(Throwable $error) { echo "{$error->getMessage()}\n"; }
    function shouldReport(Throwable $error) { return true; }
    function render($request, Throwable $error) {}
    function renderForConsole($output, Throwable $error) {}
}

function work() {
    global $manager, $redis;
    $events = new Dispatcher();
    $worker = new Worker($manager->getQueueManager(), $events, new ErrorPrinter(), fn() => false);
    $events->listen(Looping::class, function () use ($worker, $redis) {
        // phpredis does not throw for most error replies, and Laravel takes them for an empty queue.
        if ($error = $redis->getLastError()) echo "$error\n";
        // No worker consumes the input, so all of them see it.
        [$input, $none] = [[STDIN], null];
        $worker->shouldQuit = stream_select($input, $none, $none, 0) > 0;
    });
    exit($worker->daemon("default", "emails", new WorkerOptions(timeout: 0, sleep: 0.1)));
}

for ($first = 0; $first < $backlog; $first += 1000) {
    $redis->pipeline(function () use ($manager, $first) {
        foreach (range($first, $first + 999) as $number) $manager->getConnection()->push("Job", $number);
    });
}

// Each worker needs its own connection.
$redis->purge();
for ($count = 0; $count < WORKERS; $count++) if (pcntl_fork() === 0) work();
while (pcntl_wait($status) > 0);

ini_set("memory_limit", -1);
$waiting = array_map(fn($job) => json_decode($job)->data, $redis->lrange("queues:emails", 0, -1));
$unfinished = $manager->getConnection()->size() - count($waiting);
echo $unfinished ? "$unfinished jobs are unfinished\n" : "waiting " . implode(" ", $waiting) . "\n";
