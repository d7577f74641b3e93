<?php
// Debian's WordPress reads this file in place of wp-config.php.

define('DB_HOST', 'db');
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_PASSWORD', trim(file_get_contents('/run/secrets/password')));
define('DB_CHARSET', 'utf8mb4');

define('WP_HOME', 'http://blog.localhost');
define('WP_SITEURL', WP_HOME);
define('WP_DEFAULT_THEME', 'twentytwentythree');

// Updates come with the image, so WordPress needs to contact no other site.
define('DISALLOW_FILE_MODS', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
