"""The FastAPI service `orders`, which calls the Express service `payments` in examples/node. Start `quorate dev` first.

pip install ./sdk/python fastapi httpx uvicorn
python3 examples/python/orders.py
curl -X POST localhost:8080/orders/42
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
import quorate
import uvicorn
from fastapi import FastAPI, HTTPException

PORT = int(os.environ.get("PORT", "8080"))

client = quorate.Client()
settings, payments = client.settings("orders"), client.service("payments")
http = httpx.AsyncClient(trust_env=False)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    # Each worker runs this. On SIGTERM, it deregisters before Uvicorn stops accepting requests.
    async with http, settings, payments, client.register("orders", PORT):
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/orders/{order_id}")
async def read_order(order_id: int) -> dict[str, object]:
    return {"id": order_id, "currency": settings.get("currency", "EUR"), "worker": os.getpid()}


@app.post("/orders/{order_id}")
async def place_order(order_id: int) -> dict[str, object]:
    try:
        async with client.lock("orders", order_id) as lock:
            response = await http.post(f"{payments.pick().uri}/payments/{order_id}")
            # Store the token with the order, so that the database can reject a former holder.
            return {"token": lock.token, "payment": response.raise_for_status().json()}
    except quorate.QuorateError as error:
        # Retry-After lets Quorate's callers retry a PUT or DELETE.
        raise HTTPException(error.status, error.public_message, {"Retry-After": "1"} if error.status == 503 else None) from error


if __name__ == "__main__":
    # By default, Uvicorn replaces a worker that takes five seconds to start.
    uvicorn.run("orders:app", host=os.environ.get("HOST", "0.0.0.0"), port=PORT, workers=3, timeout_worker_healthcheck=15)
