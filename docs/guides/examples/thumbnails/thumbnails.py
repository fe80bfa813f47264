from pathlib import Path

import dtask
from PIL import Image, UnidentifiedImageError

app = dtask.App()


@app.task(queue="images", timeout="1m")
def thumbnail(photo: Path, width: int = 200) -> tuple[int, int]:
    try:
        with Image.open(photo) as image:
            image.thumbnail((width, width))
            image.save(photo.with_suffix(f".{width}.jpg"))
            return image.size
    except UnidentifiedImageError:
        raise dtask.Fail(f"{photo} is not an image") from None  # a retry would not make it one


def uploaded(customer: str, photo: Path) -> dtask.Submitted[tuple[int, int]]:
    """What your upload view calls. The key is what the queue's limit counts by."""
    return thumbnail.options(id=f"thumbnail-{photo.stem}", key=customer).submit(photo)


if __name__ == "__main__":
    for customer, count in (("big", 20), ("small", 1)):
        for number in range(count):
            photo = Path(f"{customer}-{number}.jpg")
            Image.new("RGB", (800, 600), "teal").save(photo)
            uploaded(customer, photo)
