from fastapi.testclient import TestClient
from web import api

with TestClient(api) as browser:
    accepted = browser.post("/users/ada")
    print(accepted.status_code, browser.get(f"/jobs/{accepted.json()['job']}").json())
