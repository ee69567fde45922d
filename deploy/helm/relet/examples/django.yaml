# A Django project. Replace the image and `mysite`. The Secret must have the URL of the database in DATABASES, or jobs
# will not join your transactions. The chart migrates only Relet's tables, so run `manage.py migrate` as before.
image: registry.example.org/shop:1.4
graceSeconds: 120
env:
  - {name: RELET_APP, value: relet.contrib.django.jobs}
  - {name: DJANGO_SETTINGS_MODULE, value: mysite.settings}
