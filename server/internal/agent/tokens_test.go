package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"chainmail/internal/api"
)

func TestReadClusterKeys(t *testing.T) {
	if keys, _, err := clusterKeys(""); err != nil || keys != nil {
		t.Errorf("without a file: %q, %v", keys, err)
	}
	file := filepath.Join(t.TempDir(), "cluster.key")
	if _, _, err := clusterKeys(file); err == nil {
		t.Error("a missing file is taken for no key")
	}
	good := strings.Repeat("k", 32)
	const phrase = "correct horse battery staple, twice"
	for text, want := range map[string]struct {
		keys []string
		says string // in the error; with keys, in a warning
	}{
		"":                                {nil, "contains no key"},
		"# none\n":                        {nil, "contains no key"},
		good + "\nshort\n":                {nil, ":2: a key needs at least 32 characters"},
		good[1:] + " \r\n\n":              {nil, ":1: a key needs at least 32 characters"},
		"\ufeff# " + good:                 {nil, "contains no key"},
		"\ufeff# " + phrase + "\n" + good: {nil, ":1: the line follows a byte order mark"},
		good + " # old":                   {nil, ":1: the line is neither"},
		"key = " + good:                   {nil, ":1: the line is neither"},
		"// " + phrase:                    {nil, ":1: the line is neither"},
		phrase + "\n" + good:              {nil, ":2: only some keys have spaces"},
		"${" + good + "}":                 {nil, ":1: the line is neither"},
		good + "\n\xe4":                   {nil, ":2: the text is not valid UTF-8"},
		good + "\n":                       {[]string{good, "\ufeff" + good}, ""},
		"\ufeff# new\r" + good:            {[]string{good, "\ufeff" + good}, ""},
		// Running clusters have these keys.
		`"` + good + `"`:              {[]string{`"` + good + `"`, "\ufeff\"" + good + `"`}, ""},
		phrase:                        {[]string{phrase, "\ufeff" + phrase}, "each line with spaces is a key"},
		"\ufeff" + good + "\r\n# new": {[]string{"\ufeff" + good, good}, "byte order mark"},
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		keys, warnings, err := clusterKeys(file)
		says := strings.Join(warnings, "")
		if err != nil {
			says = err.Error()
		}
		if fmt.Sprintf("%q", keys) != fmt.Sprintf("%q", want.keys) || !strings.Contains(says, want.says) ||
			want.says == "" && says != "" || strings.Contains(says, good[1:]) {
			t.Errorf("%q: got %q and %q, want %q", text, keys, says, want)
		}
	}
}

func TestGeneratedPasswordsAreTokens(t *testing.T) {
	for _, token := range []string{`x7:Kq!9$vB,2m#Lp=4Z"w&8;Rt(5Yn<3`, "cert-manager-0123456789abcdef0123456789",
		"q0/Zr+8wLx3Vb1Nn5Tg7Yh2Jk4Mm6Pp9Ss0Dd1Ff2Gg=", "app_" + strings.Repeat("0f", 32)} {
		if g, err := ParseGrant("read " + token); err != nil || g.Token != api.HashToken(token) {
			t.Errorf("%s: got %x, %v, want its hash", token, g.Token, err)
		}
	}
}

func TestParseGrants(t *testing.T) {
	token := strings.Repeat("t", 32)
	hash := fmt.Sprintf("%x", api.HashToken(token))
	want := api.Grants{{Token: api.HashToken(token), Right: api.Read}, {Token: api.HashToken(token), Right: api.Operate}}
	for _, text := range []string{"read " + token + "\noperate\t" + token,
		"read sha256:" + hash + "\r\noperate  sha256:" + strings.ToUpper(hash) + "\n"} {
		if got, err := parseGrants("f", text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %x, %v", text, got, err)
		}
	}
	want = api.Grants{{Certificate: "client/shop", Permission: api.Permission{Type: "bank", Method: "*"}},
		{Certificate: "admin/me", Right: api.Operate}}
	if got, err := parseGrants("f", "ask bank.*  certificate:client/shop\noperate certificate:admin/me"); err != nil ||
		!reflect.DeepEqual(got, want) {
		t.Errorf("certificates: %v, %v", got, err)
	}
	const name = `f:1: "certificate:" is not followed by client/ID, admin/ID or metrics/ID`
	for text, want := range map[string]string{
		"read " + token:                    `gives nobody the "operate" right`,
		"# none\nwrite " + token:           `f:2: the line does not begin with "metrics", "read", "ask" or "operate"`,
		"ask bank " + token:                `f:1: "ask" is not followed by a permission; write ask TYPE.METHOD`,
		"ask " + token:                     `f:1: "ask" is not followed by a permission`,
		"ask bank.* " + token[1:]:          "f:1: a token needs at least 32 characters",
		"ask bank.* " + token:              `gives nobody the "operate" right`,
		"operate abc # " + token:           "f:1: a comment would become a part of the token",
		"operate " + token[1:]:             "f:1: a token needs at least 32 characters",
		"operate sha256:" + hash[2:]:       `f:1: "sha256:" is not followed by the 64 hexadecimal digits`,
		"operate sha256:" + hash + "00":    `f:1: "sha256:" is not followed by the 64 hexadecimal digits`,
		"operate sha256:" + hash[1:] + "g": `f:1: "sha256:" is not followed by the 64 hexadecimal digits`,
		"operate sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855": "f:1: " +
			`"sha256:" is followed by the hash of an empty text`,
		"operate " + token + " monitoring":              "f:1: the line has too many words",
		"operate sha256: " + hash:                       "f:1: the line has too many words",
		"operate SHA256:" + hash:                        "f:1: write a hash as sha256:HEX",
		"operate sha256-" + hash:                        "f:1: write a hash as sha256:HEX",
		"operate Certificate:admin/" + token:            "f:1: write a hash as sha256:HEX, and a certificate as",
		"operate admin/" + token:                        "f:1: write a hash as sha256:HEX, and a certificate as",
		"operate hash:" + hash:                          "f:1: write a hash as sha256:HEX",
		"operate certficate:client/" + token:            "f:1: write a hash as sha256:HEX",
		"operate hash=" + hash:                          "f:1: write a hash as sha256:HEX",
		`operate "` + token + `"`:                       "f:1: this is not one token",
		"operate [sha256:" + hash + "]":                 "f:1: write a hash as sha256:HEX",
		"operate CN=shop-frontend-production,O=example": "f:1: write a hash as sha256:HEX",
		"operate /run/secrets/chainmail/operate.token":  "f:1: this is not one token",
		"operate shop-frontend-production@example.com":  "f:1: this is not one token",
		"operate " + token + "#old":                     "f:1: this is not one token",
		"operate " + token + "\u200b":                   "f:1: this is not one token",
		"operate <" + token + ">":                       "f:1: this is not one token",
		"operate " + token + "," + token:                "f:1: this is not one token",
		"operate certificate:admin/a,b":                 name,
		"operate certificate:me":                        name,
		"operate certificate:":                          name,
		"operate certificate:member/a":                  name,
		"operate certificate:admin/a/b":                 name,
	} {
		if _, err := parseGrants("f", text); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), token[1:]) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}
