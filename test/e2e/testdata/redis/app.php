<?php
// PHP with its sessions in phpredis. See TestRedisApps.

// PHP only warns when it cannot read or write a session, and goes on with an empty one.
set_error_handler(fn ($level, $message) => throw new ErrorException($message));
ini_set('display_errors', '0');
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', 'tcp://' . getenv('REDIS_ADDRESS'));

session_start();
if (isset($_GET['save'])) {
    $_SESSION['note'] = $_GET['save'];
}
session_write_close();
echo $_SESSION['note'] ?? '';
