from web import site

browser = site.test_client()
accepted = browser.post("/users/ada")
print(accepted.status_code, browser.get(f"/jobs/{accepted.get_json()['job']}").get_json())
