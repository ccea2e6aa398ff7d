package agent

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"unicode"

	"chainmail/internal/textio"
	"chainmail/transport"
)

const byteOrderMark = "\ufeff"

// notAKey matches invisible characters, a comment in another place or syntax, and a key with a label.
var notAKey = regexp.MustCompile(`\pC|^(//|/\*|--|;).* | (#|//)|\S{32} | \S{32}`)

// clusterKeys reads the members' pre-shared secret keys (cluster_key_file), one per line. It
// returns nil if path is empty.
func clusterKeys(path string) (keys [][]byte, warnings []string, err error) {
	if path == "" {
		return nil, nil, nil
	}
	content, hasMark, err := readKeyFile(path)
	if err != nil {
		return nil, nil, fmt.Errorf("cluster_key_file: %w", err)
	}
	lines, err := parseClusterKeys(path, content)
	if err != nil {
		return nil, nil, fmt.Errorf("cluster_key_file: %w; create one with: openssl rand -hex 32", err)
	}
	if isPassphrase(lines[0]) {
		warnings = append(warnings, path+": each line with spaces is a key; begin a comment with #")
	}
	// Before version 0.5.0, a byte order mark was a part of the first line. Members of those versions know
	// only that form of the key, so it stays the one that is proved. Both forms of each key are accepted,
	// so that an editor may add or drop the mark.
	for _, line := range lines {
		keys = append(keys, []byte(line), []byte(byteOrderMark+line))
	}
	first, _, _ := strings.Cut(content, "\n")
	switch first = strings.TrimRightFunc(first, unicode.IsSpace); {
	case !hasMark || len(byteOrderMark+first) < transport.MinClusterKey: // no member has started with such a key
	case first != lines[0]:
		return nil, nil, fmt.Errorf("cluster_key_file: %s:1: the line follows a byte order mark, so it has worked as a key; "+
			"stop the members that run with this file, and save it without the mark", path)
	default:
		keys[0], keys[1] = keys[1], keys[0]
		warnings = append(warnings, path+": its byte order mark is a part of the first key; "+
			"when all members run version 0.5.0 or later, save the file without it")
	}
	return keys, warnings, nil
}

// readKeyFile is like textio.ReadFile, and also reports whether the file has the byte order mark of UTF-8.
func readKeyFile(path string) (content string, hasMark bool, err error) {
	f, err := os.Open(path)
	if err != nil {
		return "", false, err
	}
	defer f.Close()
	in := bufio.NewReader(f)
	start, _ := in.Peek(len(byteOrderMark))
	hasMark = string(start) == byteOrderMark
	content, err = textio.ReadAll(in, path)
	return content, hasMark, err
}

// parseClusterKeys returns the keys in a file, of which there is at least one.
func parseClusterKeys(path, content string) (keys []string, err error) {
	for n, line := range secretLines(content) {
		switch {
		case len(line) < transport.MinClusterKey:
			err = fmt.Errorf("a key needs at least %d characters", transport.MinClusterKey)
		case notAKey.MatchString(line) || placeholder.MatchString(line):
			err = errors.New("the line is neither a comment that begins with #, nor a key alone")
		case len(keys) > 0 && isPassphrase(line) != isPassphrase(keys[0]):
			err = errors.New("only some keys have spaces, so those may be comments that lack their #")
		}
		if err != nil {
			return nil, &textio.Error{Name: path, Line: n, Err: err}
		}
		keys = append(keys, line)
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("%s contains no key", path)
	}
	return keys, nil
}

func isPassphrase(key string) bool { return strings.ContainsFunc(key, unicode.IsSpace) }
