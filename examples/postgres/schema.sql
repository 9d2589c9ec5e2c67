-- The tables of docs/guides/postgresql.md.

CREATE TABLE seats (
    id bigint PRIMARY KEY,
    reservation text,
    expires timestamptz NOT NULL DEFAULT '-infinity',
    sold boolean NOT NULL DEFAULT false
);

CREATE TABLE accounts (
    id bigint PRIMARY KEY,
    balance bigint NOT NULL CHECK (balance >= 0),
    token bigint NOT NULL DEFAULT 0
);
CREATE TABLE transfers (id text PRIMARY KEY);

CREATE TABLE outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    payload text NOT NULL,
    key text NOT NULL DEFAULT gen_random_uuid()
);
