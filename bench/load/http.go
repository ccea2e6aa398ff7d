package load

import (
	"fmt"
	"io"
	"net/http"
)

// ReadResponse takes the results of a request, and returns the body. Any status but 200 is an error.
func ReadResponse(r *http.Response, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if r.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s: %s", r.Request.URL, r.Status, body)
	}
	return body, err
}
