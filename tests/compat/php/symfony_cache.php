<?php
// Usage: php symfony_cache.php URL COUNT
//
// Caches COUNT products and COUNT articles, each tagged with its kind, and then removes them in steps.
// Prints a JSON object with the number of hits of each kind after each step.

require '/usr/share/php/Symfony/Component/Cache/autoload.php';

use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

const KINDS = ['product', 'article'];

function keys(string $kind, int $count): array
{
    return array_map(fn ($number) => "$kind.$number", range(1, $count));
}

function save(RedisTagAwareAdapter $cache, int $count): bool
{
    foreach (KINDS as $kind) {
        foreach ($cache->getItems(keys($kind, $count)) as $key => $item) {
            $cache->saveDeferred($item->set("page of $key")->tag($kind));
        }
    }
    return $cache->commit();
}

function hits(RedisTagAwareAdapter $cache, int $count): array
{
    $hits = array_fill_keys(KINDS, 0);
    foreach (KINDS as $kind) {
        foreach ($cache->getItems(keys($kind, $count)) as $key => $item) {
            if ($item->get() === "page of $key") {
                $hits[$kind]++;
            }
        }
    }
    return $hits;
}

$redis = RedisTagAwareAdapter::createConnection($argv[1]);
$count = (int) $argv[2];
$cache = new RedisTagAwareAdapter($redis, 'shop');
$steps = [
    'save' => fn () => save($cache, $count),
    'invalidate products' => fn () => $cache->invalidateTags(['product']),
    'delete articles' => fn () => $cache->deleteItems(keys('article', $count)),
    'save again' => fn () => save($cache, $count),
    'clear' => fn () => $cache->clear(),
];

$report = [];
foreach ($steps as $name => $step) {
    $succeeded = $step();
    // Symfony treats a failed read as a miss, so only the client knows of every error.
    $report[$name] = hits($cache, $count);
    if (!$succeeded || $redis->getLastError()) {
        fwrite(STDERR, "the step '$name' failed: {$redis->getLastError()}\n");
        exit(1);
    }
}
echo json_encode($report), "\n";
