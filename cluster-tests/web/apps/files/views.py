"""The `urls.py` of a new Django project: the admin, and views that show what a proxy has done."""

import hashlib
import time
from collections.abc import Iterator

from django.contrib import admin
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect, JsonResponse, StreamingHttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import conditional_page

VIOLATIONS = """<!doctype html>
<script>
window.violated = [];
addEventListener("securitypolicyviolation", event => violated.push(event.effectiveDirective));
</script>
<style>p { color: red }</style><img src="/robots.txt">"""


def echo(request: HttpRequest) -> HttpResponse:
    headers = {name: request.headers.get(name) for name in ("X-Forwarded-For", "X-Email")}
    body = {"size": len(request.body), "digest": hashlib.sha256(request.body).hexdigest()}
    return JsonResponse({"url": request.build_absolute_uri(), **headers, **body})


def events() -> Iterator[str]:
    """Outlasts the browser's timeout, so that a proxy which waits for the end fails."""
    yield "data: first\n\n"
    for _ in range(300):
        time.sleep(0.2)
        yield ":\n"


def stream(_: HttpRequest) -> StreamingHttpResponse:
    return StreamingHttpResponse(events(), content_type="text/event-stream", headers={"X-Accel-Buffering": "no"})


def report(_: HttpRequest) -> HttpResponse:
    return HttpResponse("".join(f"<p>{row}" for row in range(9000)), headers={"Cache-Control": "max-age=60"})


urlpatterns = [
    path("admin/", admin.site.urls),
    path("echo", csrf_exempt(echo)),
    path("events", stream),
    path("report", conditional_page(report)),
    path("moved", lambda request: HttpResponseRedirect(request.build_absolute_uri("/echo"))),
    path("policies", lambda _: HttpResponse(VIOLATIONS, headers={"Content-Security-Policy": "img-src 'none'"})),
]
