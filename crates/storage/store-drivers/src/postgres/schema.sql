-- The tables of format 1, created in the schema that `search_path` names.

-- One row. A writer locks it until it commits, so revisions become visible in order and without gaps.
CREATE TABLE store_meta (
    format integer NOT NULL,
    revision bigint NOT NULL,
    compacted bigint NOT NULL
);
INSERT INTO store_meta VALUES (1, 0, 0);

-- One row for each version of a key. It is visible from revision `modified` until just before revision `replaced`.
-- The two step columns order the changes within a revision.
CREATE TABLE store_entries (
    key bytea NOT NULL,
    value bytea NOT NULL,
    created bigint NOT NULL,
    modified bigint NOT NULL,
    modified_step integer NOT NULL,
    replaced bigint,
    replaced_step integer,
    PRIMARY KEY (key, modified)
);
CREATE UNIQUE INDEX store_entries_live ON store_entries (key) WHERE replaced IS NULL;
CREATE INDEX store_entries_modified ON store_entries (modified);
CREATE INDEX store_entries_replaced ON store_entries (replaced) WHERE replaced IS NOT NULL;

-- Applies a batch of transactions, given as parallel arrays of steps. A transaction is its conditions, its operations
-- and an `end` step. Returns a row for each: the store's revision after it, and the index of its failed condition.
--
-- The whole batch is one statement, so a client that freezes or disconnects cannot keep the lock.
CREATE FUNCTION store_commit(actions text[], keys bytea[], arguments bytea[], revisions bigint[])
RETURNS TABLE (newest bigint, failed_condition integer)
LANGUAGE plpgsql AS $function$
DECLARE
    step record;
    initial bigint;
    found_revision bigint;
    step_index integer := 0;
    changed boolean := false;
BEGIN
    IF current_setting('synchronous_commit') = 'off' THEN
        SET LOCAL synchronous_commit = on;
    END IF;
    SELECT revision INTO STRICT initial FROM store_meta FOR UPDATE;
    newest := initial;
    FOR step IN SELECT * FROM unnest(actions, keys, arguments, revisions) AS s (action, key, argument, revision) LOOP
        IF step.action = 'end' THEN
            newest := newest + changed::integer;
            RETURN NEXT;
            failed_condition := NULL;
            changed := false;
            step_index := 0;
            CONTINUE;
        END IF;
        CONTINUE WHEN failed_condition IS NOT NULL;
        IF step.action = 'put' THEN
            UPDATE store_entries SET replaced = newest + 1, replaced_step = step_index
                WHERE key = step.key AND replaced IS NULL RETURNING created INTO found_revision;
            INSERT INTO store_entries (key, value, created, modified, modified_step)
                VALUES (step.key, step.argument, coalesce(found_revision, newest + 1), newest + 1, step_index);
            changed := true;
        ELSIF step.action = 'delete' THEN
            UPDATE store_entries SET replaced = newest + 1, replaced_step = step_index
                WHERE key >= step.key AND key < step.argument AND replaced IS NULL;
            changed := changed OR FOUND;
        ELSE
            SELECT modified INTO found_revision FROM store_entries WHERE key = step.key AND replaced IS NULL;
            IF (step.action = 'absent' AND FOUND)
                OR (step.action = 'present' AND NOT FOUND)
                OR (step.action = 'modified at' AND found_revision IS DISTINCT FROM step.revision)
            THEN
                failed_condition := step_index;
            END IF;
        END IF;
        step_index := step_index + 1;
    END LOOP;
    IF newest > initial THEN
        UPDATE store_meta SET revision = newest;
        PERFORM pg_notify(current_schema(), '');
    END IF;
END
$function$;
