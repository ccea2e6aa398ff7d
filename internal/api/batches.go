package api

import "net/http"

// partialBatchError returns the error for a batch that failed after it may have overwritten some
// keys. It turns retryable errors (503 and 429) into unknown-outcome. Otherwise the client would
// send its retry as a first attempt, which could overwrite writes made in the meantime.
func partialBatchError(err error) error {
	if s := problemOf(err).Status; s == http.StatusServiceUnavailable || s == http.StatusTooManyRequests {
		return problem("unknown-outcome", "some keys may have been overwritten: %v", err)
	}
	return err
}
