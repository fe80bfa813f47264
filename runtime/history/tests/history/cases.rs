//! The list of contract cases, which every backend runs.

/// Generates one test of `$backend` for each named contract case.
macro_rules! contract_cases {
    ($backend:ty: $($case:ident)*) => {
        $(
            #[tokio::test]
            async fn $case() {
                crate::contract::$case::<$backend>().await;
            }
        )*
    };
}

/// Generates a test of `$backend` for every contract case.
macro_rules! contract_tests {
    ($backend:ty) => {
        crate::cases::contract_cases! { $backend:
            stored_rows_round_trip
            retried_batch_stores_each_row_once
            other_cluster_cannot_open_or_write
            rewritten_tasks_keep_the_cursor_until_the_gap_is_recorded
            schema_of_a_newer_release_is_accepted
            missing_cursor_row_starts_a_new_epoch
            batch_for_another_epoch_is_refused
            batch_ahead_of_the_cursor_is_refused
            competing_leader_learns_the_cursor_position
            failed_statement_rolls_back_its_batch
            rejected_rows_are_recorded_and_all_other_rows_are_stored
            rejected_row_is_no_longer_lost_once_a_later_row_is_stored
            stored_ids_come_with_the_cursor_and_the_losses
            only_a_later_change_replaces_a_row
            pages_cover_all_tasks_in_both_orders
            filtered_pages_cover_all_matching_tasks
            filtered_pages_cover_all_matching_executions
            each_filter_narrows_the_list_of_tasks
            each_filter_narrows_the_list_of_executions
            unsuccessful_runs_are_listed_across_tasks
            statistics_ignore_retried_batches
            reported_run_time_is_capped_at_30_days
            a_namespace_has_the_rows_of_its_queues_and_no_others
            minutes_count_first_attempts_and_expire_after_48_hours
            executions_are_filtered_by_the_type_of_their_own_task
            runs_of_a_task_are_filtered_by_due_time
            latest_runs_of_several_tasks_are_read_at_once
            reused_id_does_not_inherit_history
            a_reader_sees_whole_batches_while_the_writer_writes
            change_events_are_ordered_and_the_oldest_expire
            every_read_of_an_attempt_has_its_details
            status_counts_cover_the_current_tasks_of_one_queue
            reused_id_does_not_hide_a_first_attempt
            sweep_deletes_only_expired_rows
            default_retention_spares_own_retentions_and_earlier_history
            failures_are_kept_longer_and_the_preview_is_exact
            steps_are_kept_as_long_as_their_failed_run
            bulk_action_is_one_record_that_each_task_shows
            audit_table_has_each_task_of_a_bulk_action
            audit_table_is_complete_after_a_return_to_level_3
            audit_retention_spares_tokens_and_pauses_that_last
            erasing_removes_every_copy_and_nothing_else
            erasing_the_id_cluster_spares_other_notifications
            wait_rows_round_trip_and_are_stored_once
            window_has_its_rows_and_one_on_each_side
            audit_entries_keep_the_schedule_before_and_after
            each_action_has_its_own_entries_next_to_the_window
            attempts_of_a_run_have_their_ready_time
            search_for_the_attempts_of_a_run_is_limited
            wait_rows_expire_after_90_days
            rejected_wait_row_is_a_gap_but_a_rejected_task_is_not
            database_of_an_earlier_release_is_unavailable_until_it_is_migrated
            journal_rows_round_trip_in_pages_of_one_run
            journal_has_a_gap_only_if_changes_were_lost_during_its_run
            retention_deletes_a_journal_with_its_run
            erasing_deletes_the_journals_of_earlier_incarnations_too
            covers_waits_for_the_cursor
            closed_database_can_be_read_and_reopened
            retention_matches_the_model
            erasing_matches_the_model
            lists_match_the_model
            counts_match_the_model
            journals_match_the_model
        }
    };
}

pub(crate) use {contract_cases, contract_tests};
