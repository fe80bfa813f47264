CREATE TABLE orders (id int PRIMARY KEY);
CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), type text NOT NULL, payload jsonb NOT NULL);

-- The order and its task are written in one transaction, so both are committed or neither is.
BEGIN;
INSERT INTO orders VALUES (17);
INSERT INTO outbox (type, payload) VALUES ('confirm', '{"order": 17}');
COMMIT;

BEGIN;
INSERT INTO orders VALUES (18);
INSERT INTO outbox (type, payload) VALUES ('confirm', '{"order": 18}');
ROLLBACK;
