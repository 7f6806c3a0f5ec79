"""Django with its cache in django-redis. See TestRedisApps."""
import os
import uuid

from django.conf import settings
from django.core.cache import cache
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(
    SECRET_KEY="test",
    ROOT_URLCONF=__name__,
    CACHES={"default": {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": "redis://" + os.environ["REDIS_ADDRESS"],
    }},
)


def note(request):
    user = request.COOKIES.get("user") or uuid.uuid4().hex
    if "save" in request.GET:
        cache.set(user, request.GET["save"])
    else:
        cache.touch(user)
    response = HttpResponse(cache.get(user, ""))
    response.set_cookie("user", user)
    return response


urlpatterns = [path("", note)]
run("127.0.0.1", int(os.environ["PORT"]), get_wsgi_application(), threading=True)
