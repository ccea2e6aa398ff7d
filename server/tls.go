package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/pki/certs"
	"chainmail/internal/plural"
	"chainmail/server/internal/config"
	"chainmail/transport"
)

const day = 24 * time.Hour

// maxDays is the longest lifetime of a certificate in days: the most that fits in a time.Duration,
// about 292 years.
const maxDays = int(math.MaxInt64 / day)

// lifetime validates --days and returns it as the validity period of a certificate. The first
// argument ("a CA" or "a certificate") is used in the error message.
func lifetime(what string, days int) (time.Duration, error) {
	if days < 1 || days > maxDays {
		return 0, usage("--days=%d: %s is valid for 1 to %d days", days, what, maxDays)
	}
	return time.Duration(days) * day, nil
}

func tlsCmd(c *cli) *cobra.Command {
	return newGroup("tls", "Create certificates for members and admins", tlsCACmd(c), tlsCertCmd(c), tlsRenewCmd(c))
}

func tlsCACmd(c *cli) *cobra.Command {
	cmd := newCommand("ca", cobra.NoArgs, "Create a CA: ca.pem and ca-key.pem")
	dir := cmd.Flags().String("dir", ".", "where the files are written")
	days := cmd.Flags().Int("days", int(certs.CALifetime/day), "how long the CA is valid")
	cmd.RunE = func(*cobra.Command, []string) error {
		valid, err := lifetime("a CA", *days)
		if err != nil {
			return err
		}
		files, err := certs.CreateCA(*dir, valid)
		if err != nil {
			return fail(exitFailed, "", "%w", err)
		}
		c.say("created %s, which every member needs, and %s, which signs certificates: "+
			"keep that key secret, and not on the members' hosts", files.Cert, files.Key)
		c.say("next, for each member: cluster tls cert ID --host HOST")
		return nil
	}
	return cmd
}

func tlsRenewCmd(c *cli) *cobra.Command {
	cmd := newCommand("renew FILE.pem ...", cobra.MinimumNArgs(1), "Replace certificates and their keys by new ones for the same names")
	caDir := cmd.Flags().String("ca-dir", ".", caDirHelp)
	days := cmd.Flags().Int("days", int(certs.CertLifetime/day), certDaysHelp)
	cmd.RunE = func(_ *cobra.Command, files []string) error {
		valid, err := lifetime("a certificate", *days)
		if err != nil {
			return err
		}
		for _, file := range files {
			if err := certs.Renew(file, *caDir, valid); err != nil {
				return fail(exitFailed, "", "%w", err)
			}
			c.say("%s is new, and valid for %s", file, plural.Of(*days, "day", "days"))
		}
		return nil
	}
	return cmd
}

const (
	caDirHelp    = "where ca.pem and ca-key.pem are"
	certDaysHelp = "how long the certificate is valid"
)

// issued describes a new certificate and its files.
type issued struct {
	ID      string   `json:"id"`
	Role    string   `json:"role"`
	Cluster string   `json:"cluster_name"`
	CA      string   `json:"ca_file"`
	Cert    string   `json:"cert_file"`
	Key     string   `json:"key_file"`
	Join    []string `json:"retry_join,omitempty"`
}

func tlsCertCmd(c *cli) *cobra.Command {
	var dir, caDir, file, target string
	var days int
	var join []string
	r := certs.Request{}
	cmd := newCommand("cert ID", cobra.ExactArgs(1),
		"Create a certificate, ID.pem and ID-key.pem, and print the configuration that uses it")
	f := cmd.Flags()
	f.StringVar(&r.Cluster, "cluster-name", config.Default().ClusterName, "cluster_name of the members")
	f.StringVar(&r.Role, "role", transport.RoleMember, strings.Join(transport.Roles(), ", "))
	f.StringSliceVar(&r.Hosts, "host", nil, "host name or IP address of the member; localhost is always included; may be repeated")
	f.StringVar(&dir, "dir", ".", "where the files are written")
	f.StringVar(&file, "config", "", "write a configuration for the member to this new file, instead of printing the lines")
	f.StringVar(&target, "install", "",
		"write a new folder ID with all files that the member needs; copy its content to this folder of the member's host")
	f.StringSliceVar(&join, "join", nil, "cluster ports of other members, as HOST:PORT, for server.retry_join")
	f.StringVar(&caDir, "ca-dir", ".", caDirHelp)
	f.IntVar(&days, "days", int(certs.CertLifetime/day), certDaysHelp)
	f.BoolVar(&r.Overwrite, "overwrite", false,
		`replace ID.pem and ID-key.pem if they exist; while a member uses them, prefer "tls renew"`)
	cmd.MarkFlagsMutuallyExclusive("install", "config")
	cmd.MarkFlagsMutuallyExclusive("install", "dir")
	cmd.MarkFlagsMutuallyExclusive("install", "overwrite")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		valid, err := lifetime("a certificate", days)
		if err != nil {
			return err
		}
		for _, h := range r.Hosts {
			if net.ParseIP(h) == nil && strings.ContainsAny(h, ":/") {
				return usage("--host=%s: write only a host name or an IP address, without a port", h)
			}
		}
		if (file != "" || len(join) > 0) && r.Role != transport.RoleMember {
			return usage("--config and --join are for members, and the role is %s", r.Role)
		}
		if len(r.Hosts) > 0 && r.Role != transport.RoleMember {
			return usage("--host is for members: a certificate with the role %s identifies a caller, and names no host", r.Role)
		}
		if file == stdio {
			return usage("name a file for --config, or leave it out to print the lines")
		}
		if file != "" {
			if _, err := os.Lstat(file); !errors.Is(err, os.ErrNotExist) { // fail before the certificate is created
				return fail(exitFailed, "", "%s exists and will not be overwritten", file)
			}
		}
		r.ID = args[0]
		r.Lifetime = valid
		if target != "" {
			return c.createInstallDir(r, caDir, target, join)
		}
		files, err := certs.Create(dir, caDir, r)
		if err != nil {
			return fail(exitFailed, "", "%w", err)
		}
		out := issued{ID: r.ID, Role: r.Role, Cluster: r.Cluster, Join: join}
		for p, path := range map[*string]string{&out.CA: certs.CA(caDir).Cert, &out.Cert: files.Cert, &out.Key: files.Key} {
			*p, err = filepath.Abs(path)
			if err != nil {
				return err
			}
		}
		c.say("created %s and %s, valid for %s", files.Cert, files.Key, plural.Of(days, "day", "days"))
		if file != "" {
			return c.createLocalConfig(file, out, r.Hosts)
		}
		return c.Print(out, out.show(c))
	}
	return cmd
}

// createInstallDir creates a directory to copy to a member's host, for "tls cert --install". It is
// named after the member, and has the CA certificate, the member's certificate and key, and a
// configuration. target is the path at which that configuration expects the files on the host.
func (c *cli) createInstallDir(r certs.Request, caDir, target string, join []string) (err error) {
	ca, err := os.ReadFile(certs.CA(caDir).Cert)
	if err != nil {
		return fail(exitFailed, "cluster tls ca", "%w", err)
	}
	if err := os.Mkdir(r.ID, 0o700); err != nil {
		return fail(exitFailed, "", "%w", err)
	}
	defer func() {
		if err != nil { // otherwise a second attempt would fail because the directory exists
			os.RemoveAll(r.ID)
		}
	}()
	files, err := certs.Create(r.ID, caDir, r)
	if err == nil {
		err = os.WriteFile(filepath.Join(r.ID, "ca.pem"), ca, 0o640)
	}
	if err != nil {
		return fail(exitFailed, "", "%w", err)
	}
	there := func(file string) string { return filepath.Join(target, filepath.Base(file)) }
	x := issued{ID: r.ID, Cluster: r.Cluster, CA: there("ca.pem"), Cert: there(files.Cert), Key: there(files.Key), Join: join}
	config := filepath.Join(r.ID, "cluster.hcl")
	if err := writeConfig(config, x, r.Hosts, ""); err != nil {
		return err
	}
	// Make the files group-readable: on the member's host, the service reads them through the
	// directory's group. That is safe here, because only the owner can open this directory.
	for _, file := range []string{files.Key, files.Cert, filepath.Join(r.ID, "ca.pem"), config} {
		if err := os.Chmod(file, 0o640); err != nil {
			return fail(exitFailed, "", "%w", err)
		}
	}
	c.say("created the folder %s; next: copy what is in it to %s on the member's host, and start the member there", r.ID, target)
	return nil
}

// createLocalConfig writes a configuration with which the member can start on this machine.
func (c *cli) createLocalConfig(file string, x issued, hosts []string) error {
	dir, err := filepath.Abs(filepath.Join(filepath.Dir(file), "data-"+x.ID))
	if err != nil {
		return err
	}
	if err := writeConfig(file, x, hosts, fmt.Sprintf("data_dir = %q\n", dir)); err != nil {
		return err
	}
	c.say("created %s; next: cluster agent --config %s", file, file)
	return nil
}

// writeConfig creates the configuration file of a member that uses the certificate x, with the
// given extra lines. If one of hosts is an IP address, the member binds to it. Otherwise it
// advertises the first host name.
func writeConfig(file string, x issued, hosts []string, more string) error {
	var b bytes.Buffer
	x.configuration(&b)
	b.WriteString(more)
	if i := slices.IndexFunc(hosts, func(h string) bool { return net.ParseIP(h) != nil }); i >= 0 {
		fmt.Fprintf(&b, "bind_addr = %q\n", hosts[i])
	} else if len(hosts) > 0 {
		fmt.Fprintf(&b, "advertise = %q\n", hosts[0])
	}
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fail(exitFailed, "", "%w", err)
	}
	_, err = f.Write(b.Bytes())
	if err = errors.Join(err, f.Close()); err != nil {
		return fail(exitFailed, "", "write %s: %w", file, err)
	}
	return nil
}

// configuration writes the configuration lines that make a member use this certificate.
func (x issued) configuration(w io.Writer) {
	fmt.Fprintf(w, "node_id      = %q\ncluster_name = %q\ntls {\n", x.ID, x.Cluster)
	fmt.Fprintf(w, "  ca_file   = %q\n  cert_file = %q\n  key_file  = %q\n}\n", x.CA, x.Cert, x.Key)
	if len(x.Join) > 0 {
		fmt.Fprintf(w, "server {\n  retry_join = [\"%s\"]\n}\n", strings.Join(x.Join, `", "`))
	}
}

// show returns a function that prints how to use the certificate: lines for a member's
// configuration, or environment variables for this command.
func (x issued) show(c *cli) func(io.Writer) {
	if x.Role != transport.RoleMember {
		c.say("to use it with this command, set these variables:")
		return func(w io.Writer) {
			fmt.Fprintf(w, "export CLUSTER_CA_FILE=%s\nexport CLUSTER_CERT_FILE=%s\nexport CLUSTER_KEY_FILE=%s\n",
				shellQuote(x.CA), shellQuote(x.Cert), shellQuote(x.Key))
		}
	}
	c.say("copy both and the CA's certificate to the member's host, and add these lines to its configuration:")
	return x.configuration
}

// shellQuote quotes a text for the shell.
func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
