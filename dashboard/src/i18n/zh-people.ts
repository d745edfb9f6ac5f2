/** 角色、消息内容、密码重置和用户导入的中文文本，键与英文完全一致。 */
import type { enPeople } from "./en-people";

export const zhPeople: Record<keyof typeof enPeople, string> = {
  "role.changed": "你的角色已变为：{role}",
  "payload.admins": "只有管理员可以查看消息内容。",
  "payload.form": "显示方式",
  "payload.text": "文本",
  "payload.as_hex": "十六进制",
  "password.reset": "重置密码",
  "password.reset.lead": "{name} 将退出登录，再次登录时会被提示更换此密码。",
  "audit.changes": "更改和登录",
  "audit.reads": "读取",
  "import": "导入",
  "import.title": "导入 MQTT 用户",
  "import.file": "文件",
  "import.hint": "CSV 或 JSON，包含 user_id、password（或 password_hash 和 salt）和 is_superuser。",
  "import.added": "新用户",
  "import.override": "将被替换的现有用户",
  "import.skipped": "跳过的其他集群副本",
  "import.superusers": "超级用户",
  "import.failed": "请改正 {count} 个错误后重新选择文件。",
  "import.progress": "已导入 {done} / {total}",
  "import.outdated": "预览之后，有人更改、添加或删除了此文件中的用户。再次导入将覆盖该更改。",
  "import.done": "已导入 {count} 个用户",
};
