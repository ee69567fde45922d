"""The settings of a Django shop, for the rehearsals in `test_backup_guide.py`. Its tasks are in `django_tasks.py`."""

import os
from urllib.parse import urlsplit

_url = urlsplit(os.environ["SHOP_URL"])
if _url.scheme == "sqlite":
    _database = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"transaction_mode": "IMMEDIATE"}}
else:
    _database = {"ENGINE": "django.db.backends.postgresql", "HOST": _url.hostname, "PORT": _url.port}

SECRET_KEY = "rehearsal"
TIME_ZONE = "UTC"
INSTALLED_APPS = ["relet.contrib.django", "relet.contrib.django.atomic"]
DATABASES = {"default": _database | {"NAME": _url.path[1:], "USER": _url.username}}
RELET = {
    "imports": ["tests.failover.django_tasks"],
    "webhook_allow": "127.0.0.1",
    "copy_name": os.environ.get("SHOP_STAGE"),
}
