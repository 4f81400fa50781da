import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.Watcher;

/** A leader and a standby. For each input line, prints the leader's name, session and znode. */
public class Leader {
    static CuratorFramework connect(String hosts) {
        CuratorFramework client =
                CuratorFrameworkFactory.newClient(hosts, 60_000, 60_000, new RetryForever(100));
        client.start();
        return client;
    }

    public static void main(String[] arguments) throws Exception {
        CuratorFramework client = connect(arguments[0]);
        LeaderLatch first = new LeaderLatch(client, "/election", "first");
        first.start();
        first.await();
        LeaderLatch second = new LeaderLatch(connect(arguments[0]), "/election", "second");
        second.start();
        while (second.getOurPath() == null) Thread.sleep(10);
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        client.create().forPath("/watched");
        Watcher watcher = event -> {
            if (event.getPath() != null) events.add(event.getType().toString());
        };
        client.getData().usingWatcher(watcher).forPath("/watched");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            if (line.equals("resign")) {
                client.delete().forPath("/watched");
                if (!events.take().equals("NodeDeleted")) System.exit(1);
                first.close();
                second.await();
            } else {
                client.setData().forPath("/election", new byte[] {1});
                first.await();
            }
            long session = client.getZookeeperClient().getZooKeeper().getSessionId();
            System.out.println(second.getLeader().getId() + " " + session + " " + first.getOurPath());
        }
        System.exit(0);
    }
}
