INSTALLED_APPS = ["documents"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "archive.sqlite3",
        # The worker's processes and the script write at the same time.
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 30},
    }
}
