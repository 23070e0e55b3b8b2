<?php
// Uses each Redis driver of Laravel and prints the results: php laravel.php URL phpredis|predis

use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Support\Facades\{Broadcast, Cache, Facade, Queue, Redis, Session};
use Symfony\Component\Console\{Input\ArrayInput, Output\NullOutput};

// Laravel 8 and Predis 1 are older than PHP 8.2.
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Illuminate/autoload.php';
require 'Predis/autoload.php';

const DEADLINE_S = 60;

class Note implements Illuminate\Contracts\Queue\ShouldQueue
{
    use Illuminate\Queue\InteractsWithQueue;

    public $tries = 2;

    public function __construct(public string $text)
    {
    }

    public function handle(): void
    {
        if ($this->text === 'failing') {
            throw new DomainException('broken');
        } elseif ($this->text === 'released' && $this->attempts() === 1) {
            $this->release(1);
        } else {
            Redis::rpush('notes', "$this->text={$this->attempts()}");
        }
    }

    public function failed(Throwable $error): void
    {
        Redis::rpush('notes', "$this->text={$error->getMessage()}");
    }
}

// The worker would only log an error of the server, and continue.
class StrictHandler extends Illuminate\Foundation\Exceptions\Handler
{
    public function report(Throwable $error): void
    {
        if (!$error instanceof DomainException) {
            fwrite(STDERR, "$error\n");
            exit(1);
        }
    }
}

function boot(string $url, string $client): void
{
    $driver = ['driver' => 'redis', 'connection' => 'default'];
    $app = new Illuminate\Foundation\Application(__DIR__);
    $app->instance('config', new Illuminate\Config\Repository([
        'database' => ['redis' => [
            'client' => $client,
            'options' => ['prefix' => "{app}$client:"],
            'default' => ['url' => $url],
        ]],
        'broadcasting' => ['default' => 'redis', 'connections' => ['redis' => $driver]],
        'cache' => ['default' => 'redis', 'stores' => ['redis' => $driver]],
        // Without a channel, Laravel creates a log file beside this program.
        'logging' => ['default' => 'stderr', 'channels' => ['stderr' => ['driver' => 'errorlog']]],
        'queue' => [
            'default' => 'redis',
            'connections' => ['redis' => $driver + ['queue' => 'jobs', 'block_for' => 1]],
            'failed' => ['driver' => 'null'],
        ],
        'session' => $driver + ['cookie' => 'session', 'lifetime' => 10],
    ]));
    $app->singleton(ExceptionHandler::class, StrictHandler::class);
    Facade::setFacadeApplication($app);
    $app->register(Illuminate\Broadcasting\BroadcastServiceProvider::class);
    foreach (['Bus', 'Cache', 'Queue', 'Redis', 'Session'] as $name) {
        $app->register("Illuminate\\$name\\{$name}ServiceProvider");
    }
    $app->boot();
}

// Runs `artisan queue:work` until it has made this many attempts.
function work(int $attempts): array
{
    $command = new Illuminate\Queue\Console\WorkCommand(app('queue.worker'), app('cache.store'));
    $command->setLaravel(app());
    $options = ['--max-jobs' => $attempts, '--max-time' => DEADLINE_S, '--sleep' => 0];
    $command->run(new ArrayInput($options), new NullOutput());
    return [...collect(Redis::lrange('notes', 0, -1))->sort(), Queue::size()];
}

function throttle(): string
{
    $limiter = Redis::throttle('throttle')->allow(2)->every(600)->block(0);
    return $limiter->then(fn () => 'allowed', fn () => 'refused');
}

// Returns how many nested calls the limiter admits.
function funnel(): int
{
    $limiter = Redis::funnel('funnel')->limit(2)->releaseAfter(600)->block(0);
    return $limiter->then(fn () => 1 + funnel(), fn () => 0);
}

function receive_broadcast(string $url, string $channel): string
{
    $messages = (new Predis\Client($url))->pubSubLoop(['subscribe' => $channel]);
    $messages->current(); // the confirmation of SUBSCRIBE
    Broadcast::connection()->broadcast(['news'], 'published');
    return json_decode($messages->current()->payload)->event;
}

[, $url, $client] = $argv;
boot($url, $client);

Queue::bulk([new Note('plain'), new Note('released'), new Note('failing')]);
Queue::later(1, new Note('delayed'));
Cache::putMany(['page' => 'text', 'visits' => 1], 600);
Cache::tags(['red'])->put('apple', 'sweet', 600);
Cache::tags(['green'])->forever('lime', 'sour');
$lock = Cache::lock('lock', 600);
$lock->get();
$first = throttle();
Session::put('user', 'me');
Session::save();
Session::flush();

// The test may kill a node before it sends a line.
echo "waiting\n";
fgets(STDIN);

Cache::tags(['red'])->flush();
Session::start();
$found = [
    'queue' => work(6),
    'cache' => [Cache::add('page', 'other', 600), Cache::increment('visits'), Cache::pull('page')],
    'tags' => [Cache::tags(['red'])->get('apple'), Cache::tags(['green'])->get('lime')],
    'lock' => [Cache::lock('lock', 600)->get(), $lock->release(), Cache::lock('lock', 600)->get()],
    'throttle' => [$first, throttle(), throttle()],
    'funnel' => [funnel(), funnel()],
    'session' => Session::get('user'),
    'broadcast' => receive_broadcast($url, "{app}$client:news"),
];
echo json_encode($found), "\n";
