package server

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// kubeAccountDir is where a pod has the files token, ca.crt and namespace of its service account.
const kubeAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// kubeRequestTimeout ends a request to an API server that does not answer.
const kubeRequestTimeout = 30 * time.Second

// errKubeNotFound means that an object does not exist.
var errKubeNotFound = errors.New("not found")

// kubeClient calls the API server as a service account, in that account's namespace. It has only the
// requests that deploy/chart needs, works only in a pod, and repeats no request.
type kubeClient struct {
	url, accountDir, namespace string
	http                       *http.Client
}

// kubeObject has the fields of a StatefulSet, a Pod or a Node that the chart needs.
type kubeObject struct {
	Metadata struct{ Labels, Annotations map[string]string }
	Spec     struct{ Replicas int }
}

// newKubeClient returns a client for the API server that the pod's environment names.
func newKubeClient(accountDir string) (*kubeClient, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" {
		return nil, errors.New("KUBERNETES_SERVICE_HOST is not set")
	}
	namespace, err := os.ReadFile(filepath.Join(accountDir, "namespace"))
	if err != nil {
		return nil, err
	}
	ca, err := os.ReadFile(filepath.Join(accountDir, "ca.crt"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	// Hours may pass between two requests, so an idle connection would be of no use.
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}
	return &kubeClient{
		url: "https://" + net.JoinHostPort(host, port), accountDir: accountDir, namespace: string(namespace),
		http: &http.Client{Transport: transport, Timeout: kubeRequestTimeout},
	}, nil
}

// Node returns the Node with the given name, or errKubeNotFound.
func (c *kubeClient) Node(ctx context.Context, name string) (kubeObject, error) {
	return c.call(ctx, http.MethodGet, "/api/v1/nodes/"+name, "")
}

// Pod returns the Pod with the given name, or errKubeNotFound.
func (c *kubeClient) Pod(ctx context.Context, name string) (kubeObject, error) {
	return c.call(ctx, http.MethodGet, "/api/v1/namespaces/"+c.namespace+"/pods/"+name, "")
}

// StatefulSet returns the StatefulSet with the given name, or errKubeNotFound.
func (c *kubeClient) StatefulSet(ctx context.Context, name string) (kubeObject, error) {
	return c.call(ctx, http.MethodGet, c.statefulSetPath(name), "")
}

// Scale sets the number of pods of a StatefulSet.
func (c *kubeClient) Scale(ctx context.Context, name string, pods int) error {
	patch := fmt.Sprintf(`{"spec": {"replicas": %d}}`, pods)
	_, err := c.call(ctx, http.MethodPatch, c.statefulSetPath(name)+"/scale", patch)
	return err
}

func (c *kubeClient) statefulSetPath(name string) string {
	return "/apis/apps/v1/namespaces/" + c.namespace + "/statefulsets/" + name
}

func (c *kubeClient) call(ctx context.Context, method, path, patch string) (out kubeObject, err error) {
	token, err := os.ReadFile(filepath.Join(c.accountDir, "token")) // the kubelet replaces it before it expires
	if err != nil {
		return out, err
	}
	r, err := http.NewRequestWithContext(ctx, method, c.url+path, strings.NewReader(patch))
	if err != nil {
		return out, err
	}
	r.Header.Set("Authorization", "Bearer "+string(token))
	r.Header.Set("Content-Type", "application/merge-patch+json")
	resp, err := c.http.Do(r)
	if err != nil {
		return out, err
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		err = json.NewDecoder(resp.Body).Decode(&out)
		return out, err
	case http.StatusNotFound:
		return out, fmt.Errorf("%s %s: %w", method, path, errKubeNotFound)
	}
	var status struct{ Message string }
	json.NewDecoder(resp.Body).Decode(&status) // a proxy's answer has none
	return out, fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, status.Message)
}
