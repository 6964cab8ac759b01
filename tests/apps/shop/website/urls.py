"""One page, which adds a row."""

import db
from django.http import HttpResponse
from django.urls import path

from website.models import Hit

urlpatterns = [path("", lambda _request: HttpResponse(db.acknowledge(Hit.objects.create().id)))]
