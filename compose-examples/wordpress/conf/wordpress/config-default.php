<?php
// Debian's WordPress reads this file in place of wp-config.php.

define('DB_HOST', 'db');
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_PASSWORD', trim(file_get_contents('/run/secrets/password')));
define('DB_CHARSET', 'utf8mb4');

// A cluster without root serves routes on another port than 80, and links must keep it.
$port = parse_url('//' . ($_SERVER['HTTP_HOST'] ?? ''), PHP_URL_PORT);
define('WP_HOME', 'http://blog.localhost' . ($port ? ":$port" : ''));
define('WP_SITEURL', WP_HOME);
define('WP_DEFAULT_THEME', 'twentytwentythree');

// Updates come with the image, so WordPress needs to contact no other site.
define('DISALLOW_FILE_MODS', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);

// WordPress starts its scheduled work with a request to itself, which stays in the container and so goes to port 80.
$wp_filter['cron_request'][10][] = [
    'function' => fn($request) => ['url' => str_replace(WP_HOME, 'http://blog.localhost', $request['url'])] + $request,
    'accepted_args' => 1,
];
